// Package costly holds the most expensive legal request for each RESP command and each HTTP route. Tests send them to
// check that a node releases its memory.
//
// The tests of respapi and httpapi fail if a command or a route has no Case.
package costly

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/testutil/redistest"
)

// Tenant is the tenant that the cases use.
const Tenant = "noisy"

// Node holds the addresses of a node without tokens or TLS.
type Node struct{ HTTP, RESP string }

// Case is an expensive request.
type Case struct {
	// Operation is the name of a command, or the OpenAPI ID of a route.
	Operation string
	// Variant distinguishes the cases of one operation.
	Variant string
	// Encode builds the request, which can take megabytes. The result may be sent repeatedly and concurrently.
	Encode func() Request
}

// Request sends an encoded request on a new connection. It returns an error if the node rejects it, so a case cannot
// become cheap by exceeding a limit.
type Request func(Node) error

func (c Case) String() string { return strings.TrimSuffix(c.Operation+"/"+c.Variant, "/") }

func (c Case) variant(name string) Case {
	c.Variant = name
	return c
}

// Cases returns all cases. They need the data that Populate writes.
func Cases() []Case { return slices.Concat(commandCases(), routeCases()) }

// Covers reports whether an operation has a case.
func Covers(operation string) bool {
	return slices.ContainsFunc(Cases(), func(c Case) bool { return c.Operation == operation })
}

// listed is the number of long names in the tenant, in its set "listed" and in its hash "fields".
const listed = limit.ListPage

// Populate writes the data that listings return.
func Populate(n Node) error {
	var commands [][]string
	for i := range listed {
		name := longName(i)
		commands = append(commands, []string{"SET", name, "1"}, []string{"SADD", "listed", name},
			[]string{"HSET", "fields", name, "1"})
	}
	if err := sendCommands(commands, "")(n); err != nil {
		return err
	}
	for i := range listed / limit.QuotasPerRequest {
		if err := sendHTTP("PUT", reservationPath(i), []byte(quotas(i)), nil, http.StatusOK)(n); err != nil {
			return err
		}
	}
	return sendHTTP("POST", tenantPath+"/events", events(), nil, http.StatusOK)(n)
}

// pad returns a name of the given length that ends in i.
func pad(prefix string, i, length int) string {
	number := strconv.Itoa(i)
	return prefix + strings.Repeat("a", length-len(prefix)-len(number)) + number
}

// sendCommands returns a request that pipelines the commands. Only error replies that start with allowedError are
// accepted, unless that is empty.
func sendCommands(commands [][]string, allowedError string) Request {
	var encoded []byte
	for _, command := range slices.Concat([][]string{{"SELECT", Tenant}}, commands) {
		encoded = append(encoded, redistest.EncodeCommand(command, false /* inline */)...)
	}
	replies := 1 + len(commands)
	return func(n Node) error {
		conn, err := net.Dial("tcp", n.RESP)
		if err != nil {
			return err
		}
		defer conn.Close()
		go conn.Write(encoded) // a failure also fails the read
		in := bufio.NewReaderSize(conn, 64<<10)
		for range replies {
			reply, err := redistest.ReadValue(in)
			if err != nil {
				return err
			}
			if match := errorReply(reply); match != "" && (allowedError == "" || !strings.HasPrefix(match, allowedError)) {
				return fmt.Errorf("got the error %.200q", match)
			}
		}
		return nil
	}
}

// errorReply returns the text of a reply from its first error onward, or "". No case stores a negative number.
func errorReply(reply string) string {
	_, text, _ := strings.Cut("\r\n"+reply, "\r\n-")
	return text
}

func sendHTTP(method, path string, body []byte, header http.Header, wantStatus int) Request {
	return func(n Node) error {
		req, err := http.NewRequest(method, "http://"+n.HTTP+path, bytes.NewReader(body))
		if err != nil {
			return err
		}
		req.Close = true
		for name, values := range header {
			req.Header[name] = values
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		start, _ := io.ReadAll(io.LimitReader(resp.Body, 300))
		if resp.StatusCode != wantStatus {
			return fmt.Errorf("got %s, want %d: %s", resp.Status, wantStatus, start)
		}
		_, err = io.Copy(io.Discard, resp.Body)
		return err
	}
}
