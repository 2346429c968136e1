package bigtablestore

import (
	"errors"
	"fmt"
	"regexp"
	"time"

	"google.golang.org/api/option"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Config says where the table is. Credentials are those that Google's libraries find by
// themselves (GOOGLE_APPLICATION_CREDENTIALS, the machine's service account).
type Config struct {
	Project  string
	Instance string
	// AppProfile routes the requests; empty is the instance's default profile. All nodes
	// have to be routed to the same cluster.
	AppProfile string
	// Table is the table's name; empty is quipu.
	Table string
	// Emulator is the address of a server that stands in for the service
	// (BIGTABLE_EMULATOR_HOST); empty is the service.
	Emulator string
	// Timeout bounds every call, whatever its context has. A write that is not answered by
	// then has an unknown outcome. 0 is 10 s.
	Timeout time.Duration

	dial []grpc.DialOption // set by tests
}

var tableName = regexp.MustCompile(`^[_a-zA-Z0-9][-_.a-zA-Z0-9]{0,49}$`)

// validate fills in what is empty and reports all that is wrong.
func (c *Config) validate() error {
	if c.Table == "" {
		c.Table = "quipu"
	}
	if c.Timeout == 0 {
		c.Timeout = 10 * time.Second
	}
	var errs []error
	if c.Project == "" {
		errs = append(errs, errors.New("project: it is missing"))
	}
	if c.Instance == "" {
		errs = append(errs, errors.New("instance: it is missing"))
	}
	if !tableName.MatchString(c.Table) {
		errs = append(errs, fmt.Errorf("table: %q is not a name of 1 to 50 letters, digits, '-', '_' and '.'", c.Table))
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("timeout: %v is below 0", c.Timeout))
	}
	return errors.Join(errs...)
}

// options are those of a client of the service, or of its administration. gRPC must not
// repeat a request by itself: a change may be sent once.
func (c *Config) options() ([]option.ClientOption, error) {
	dial := append([]grpc.DialOption{grpc.WithDisableRetry()}, c.dial...)
	if c.Emulator != "" {
		conn, err := grpc.NewClient("passthrough:///"+c.Emulator, append(dial, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
		if err != nil {
			return nil, fmt.Errorf("emulator %s: %w", c.Emulator, err)
		}
		return []option.ClientOption{option.WithGRPCConn(conn)}, nil
	}
	var options []option.ClientOption
	for _, d := range dial {
		options = append(options, option.WithGRPCDialOption(d))
	}
	return options, nil
}
