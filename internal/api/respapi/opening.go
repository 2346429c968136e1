package respapi

// A web page can make a browser connect to this port, and can choose some of the bytes that it sends: the body of an
// HTTP request, or the session ticket in a TLS handshake. A line of those bytes would pass for an inline command
// (cross-protocol scripting). The page cannot choose how the connection begins, so the server requires the first
// command to be recognizably Redis, and closes the connection otherwise. That also covers protocols that are not
// named here.

import (
	"bytes"
	"errors"
	"regexp"

	"github.com/quipudb/quipu/internal/api/respapi/resp"
	"github.com/quipudb/quipu/internal/limit"
)

var (
	errOtherProtocol = resp.ProtocolError("this port expects the Redis protocol")

	// requestLine matches the first line of HTTP and of the protocols that copy its syntax. Their methods can be
	// the names of commands, as in "DEL /a HTTP/1.1".
	requestLine = regexp.MustCompile(`(?i)\S\s+\S+\s+(HTTP|RTSP|SIP)/[0-9.]+\s*$`)
)

// checkOpening returns an error if input, which precedes the connection's first command or starts with it, is of
// another protocol. args holds the words of the first line, or nothing if the line is incomplete.
func (d *dispatcher) checkOpening(input []byte, args [][]byte) error {
	if input[0] == '*' {
		return nil // the parser accepts only a valid array
	}
	line, _, _ := bytes.Cut(input[:min(len(input), limit.InlineBytes+1)], []byte("\n"))
	if bytes.IndexByte(line, 0) >= 0 { // the parser would skip the zeros in a binary header as spaces
		return errOtherProtocol
	}
	if len(args) == 0 {
		return nil
	}
	if requestLine.Match(line) {
		return errOtherProtocol
	}
	if d.lookup(args[0]) == nil && outOfScopeReason(args[0]) == "" && !d.isProxyLine(args) {
		return errors.New("unknown command '" + sanitize(args[0]) + "': a connection must begin with a known command")
	}
	return nil
}

// looksLikeHTTP reports whether word starts a line of an HTTP request. Like Redis, the server closes a connection at
// such a line even after the first command.
func looksLikeHTTP(word []byte) bool {
	w := lowerKeyword(word)
	return w == "post" || w == "host:"
}
