package cli

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"time"

	"google.golang.org/grpc/grpclog"

	"github.com/quipudb/quipu/internal/auth"
)

// newLogger returns a logger that writes to standard error in the format "text" or "json".
func newLogger(format string, level slog.Leveler) (logger *slog.Logger) {
	out := newLogWriter(os.Stderr, func(lines int64) { logger.Error("log output was blocked", "dropped_lines", lines) })
	return slog.New(newLogHandler(out, format, level))
}

func newLogHandler(out io.Writer, format string, level slog.Leveler) slog.Handler {
	if format != "json" {
		return slog.NewTextHandler(out, &slog.HandlerOptions{Level: level})
	}
	return slog.NewJSONHandler(out, &slog.HandlerOptions{
		Level: level,
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Value.Kind() == slog.KindDuration { // the default is a number of nanoseconds, without a unit
				a.Value = slog.StringValue(a.Value.Duration().String())
			}
			return a
		},
	})
}

// captureLibraryLogs redirects the process-wide loggers of the standard library and of gRPC, which the
// etcd and Bigtable clients use. It must be called before any of those clients is created.
func captureLibraryLogs(logger *slog.Logger) {
	slog.SetDefault(logger)
	errorLog := slog.NewLogLogger(logger.With("library", "grpc").Handler(), slog.LevelError)
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, errorLog.Writer()))
}

// printFatal reports the error that makes the process exit.
func printFatal(format string, err error) {
	message, printed := redactSecrets(err.Error()), make(chan struct{})
	go func() {
		defer close(printed)
		if format == "json" {
			slog.New(newLogHandler(os.Stderr, format, slog.LevelError)).Error("exiting", "error", message)
		} else {
			fmt.Fprintln(os.Stderr, "quipu:", message)
		}
	}()
	select {
	case <-printed:
	case <-time.After(5 * time.Second): // standard error may be on a hung disk
	}
}

// requestedLogFormat returns the log format for errors in a command line that could not be parsed.
func requestedLogFormat(args []string) string {
	if len(args) == 0 || args[0] != "serve" {
		return "text"
	}
	format := os.Getenv("QUIPU_LOG_FORMAT")
	for i, arg := range args {
		if value, ok := strings.CutPrefix(arg, "--log-format="); ok {
			format = value
		} else if i > 0 && args[i-1] == "--log-format" {
			format = arg
		}
	}
	return format
}

// secretPatterns match a secret, with the text before it in the first group and the text after it in the second.
var secretPatterns = []*regexp.Regexp{
	// The password in a URL. If that was taken for a path, its slashes have been merged.
	regexp.MustCompile(`(:/+[^\s:/]*:)\S+(@)`),
	// The password in the other form of a connection string.
	regexp.MustCompile(`(?i)(password\s*=\s*)(?:'[^']*'|[^\s"]+)()`),
	// A secret in place of the name of its file, as kong reports it for a flag and for a variable.
	regexp.MustCompile(`(?s)(-(?:secret|password)-file: stat ).*(: )`),
	regexp.MustCompile(`(_(?:SECRET|PASSWORD)_FILE=").*(")`),
	// A key in place of the name of its file.
	regexp.MustCompile(`(?s)(-----BEGIN ).*(-----END )`),
	// A secret that kong takes for a flag, because it begins with a hyphen.
	regexp.MustCompile(`(?s)(-(?:secret|password): expected string value but got ).*()`),
	// A stray argument that may be any form of a connection string.
	regexp.MustCompile(`(?s)(unexpected argument ).*[@=].*()`),
}

// redactSecrets hides passwords and tokens in an error message, which may repeat an argument that was given in the
// wrong place.
func redactSecrets(message string) string {
	for _, pattern := range secretPatterns {
		message = pattern.ReplaceAllString(message, "${1}***${2}")
	}
	return auth.Redact(message)
}
