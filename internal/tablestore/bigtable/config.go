package bigtable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	bt "cloud.google.com/go/bigtable"
	"google.golang.org/api/option"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Config describes the connection to a table. Credentials are Google's Application Default Credentials.
type Config struct {
	Project, Instance string
	// AppProfile defaults to the instance's default profile. It must allow single-row transactions, and must
	// route all nodes to the same cluster.
	AppProfile string
	// Table defaults to "quipu".
	Table string
	// AcceptCopy lets Init take over a table that was copied from another. No node may use the original afterwards.
	AcceptCopy bool
	// Emulator is the address of an emulator to use instead of the service.
	Emulator string
	// Timeout limits each request, including the client library's retries. The default is 10 s.
	Timeout time.Duration

	dialOptions []grpc.DialOption // for the emulator; tests use them to inject faults
}

var tablePattern = regexp.MustCompile(`^[_a-zA-Z0-9][-_.a-zA-Z0-9]{0,49}$`)

// withDefaults fills in the defaults and reports all invalid fields.
func (c Config) withDefaults() (Config, error) {
	c.Table = cmp.Or(c.Table, "quipu")
	c.Timeout = cmp.Or(c.Timeout, 10*time.Second)
	var errs []error
	if c.Project == "" {
		errs = append(errs, errors.New("a Bigtable project is required"))
	}
	if c.Instance == "" {
		errs = append(errs, errors.New("a Bigtable instance is required"))
	}
	if !tablePattern.MatchString(c.Table) {
		errs = append(errs,
			fmt.Errorf("table %q must have 1 to 50 letters, digits, '-', '_' and '.', and not start with '-' or '.'", c.Table))
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("timeout %s must be positive", c.Timeout))
	}
	return c, errors.Join(errs...)
}

// location identifies the table among all copies of its data. It is stored in the layout.
func (c Config) location() string { return c.Project + "/" + c.Instance + "/" + c.Table }

// newClient calls the constructor of one of the library's clients with the options for c. The client's
// context is never canceled, because the client refreshes its credentials with it.
func newClient[T any](
	ctx context.Context, c Config, create func(context.Context, ...option.ClientOption) (*T, error),
) (*T, error) {
	var options []option.ClientOption
	if c.Emulator != "" {
		const maxResponseBytes = 256 << 20 // as for the service; the emulator sends a whole ring in one message
		conn, err := grpc.NewClient("passthrough:///"+c.Emulator, append([]grpc.DialOption{
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)),
		}, c.dialOptions...)...)
		if err != nil {
			return nil, fmt.Errorf("cannot connect to the Bigtable emulator at %s: %w", c.Emulator, err)
		}
		options = append(options, option.WithGRPCConn(conn)) // the client closes conn
	}
	client, err := create(context.WithoutCancel(ctx), options...)
	if err != nil {
		return nil, fmt.Errorf("cannot connect to Bigtable: %w", err)
	}
	return client, nil
}

// connect returns a Table without its layout. cfg must have its defaults.
func connect(ctx context.Context, cfg Config) (*Table, error) {
	client, err := newClient(ctx, cfg, func(ctx context.Context, options ...option.ClientOption) (*bt.Client, error) {
		clientConfig := bt.ClientConfig{
			AppProfile:          cfg.AppProfile,
			MetricsProvider:     bt.NoopMetricsProvider{},
			DisableDirectAccess: true, // the build tag disable_grpc_modules leaves out DirectPath
		}
		return bt.NewClientWithConfig(ctx, cfg.Project, cfg.Instance, clientConfig, options...)
	})
	if err != nil {
		return nil, err
	}
	return &Table{cfg: cfg, client: client, data: client.Open(cfg.Table)}, nil
}

func (c Config) tableAdmin(ctx context.Context) (*bt.AdminClient, error) {
	return newClient(ctx, c, func(ctx context.Context, options ...option.ClientOption) (*bt.AdminClient, error) {
		return bt.NewAdminClient(ctx, c.Project, c.Instance, options...)
	})
}

func (c Config) instanceAdmin(ctx context.Context) (*bt.InstanceAdminClient, error) {
	return newClient(ctx, c, func(ctx context.Context, options ...option.ClientOption) (*bt.InstanceAdminClient, error) {
		return bt.NewInstanceAdminClient(ctx, c.Project, options...)
	})
}
