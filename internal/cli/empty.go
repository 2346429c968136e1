package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// mayBeEmpty lists the flags and arguments for which an empty value has a meaning. For all others it is an error,
// because it usually comes from an unset shell variable: --from "$START" would report all history.
//
// Every name has the empty prefix, and --null can name the empty string. The arguments of a command are for another
// program. For each of the other flags, an empty value turns off a setting that a variable or the configuration file
// has turned on. --tls-ca is not among them, because the token would then be sent unencrypted.
var mayBeEmpty = strings.Fields(`
	<prefix> --null <command>
	--token --token-file --tls-cert --tls-key --auth-file --allowed-hosts
	--peer --join --peer-secret --advertise-peer --advertise-http --advertise-resp --detect-endpoints
	--tenant-rate-limit --tenant-max-names --otlp-resource-attributes --otlp-max-series --otlp-max-streams
	--postgres-url --postgres-url-file --cassandra-hosts --cassandra-datacenter --cassandra-user --cassandra-password
	--bigtable-project --bigtable-instance --bigtable-app-profile`)

// BeforeResolve rejects the empty values of a command line. Kong calls it for every command.
//
// It reads the arguments, because the decoded values do not show them all: a list drops the "" of --by plan --by "".
func (*commands) BeforeResolve(command *kong.Context) error {
	unparsed := command.Args
	for _, element := range command.Path {
		args := unparsed[:max(len(unparsed)-len(element.Remainder()), 0)]
		unparsed = unparsed[len(args):]
		value := element.Positional
		if element.Flag != nil && !element.Flag.IsBool() {
			value = element.Flag.Value
			if len(args) == 1 { // --flag=TEXT
				_, text, _ := strings.Cut(args[0], "=")
				args = []string{text}
			}
		}
		if value == nil {
			continue
		}
		for _, text := range args {
			if err := checkNotEmpty(value, text); err != nil {
				return fmt.Errorf("%s %w", valueName(value), err)
			}
		}
	}
	return nil
}

// checkNotEmpty returns an error if text, or an element of its list, is empty and has no meaning for value.
func checkNotEmpty(value *kong.Value, text string) error {
	switch {
	case !value.Required && slices.Contains(mayBeEmpty, valueName(value)):
		return nil
	case text == "":
		return errors.New("is empty; if its value comes from a variable, check that the variable is set")
	case value.Flag != nil && value.IsSlice() && value.Tag.Sep == ',':
		// SplitEscaped drops an empty element at the end, so add a separator.
		if slices.Contains(kong.SplitEscaped(text+",", ','), "") {
			return errors.New("has an empty element; check for an unset variable or an extra comma")
		}
	}
	return nil
}

// valueName returns a name such as --from for a flag, and <prefix> for a positional argument.
func valueName(value *kong.Value) string {
	if value.Flag != nil {
		return "--" + value.Name
	}
	return "<" + value.Name + ">"
}
