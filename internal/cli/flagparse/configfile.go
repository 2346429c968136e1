package flagparse

import (
	"bytes"
	"encoding"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v4"
)

// maxConfigBytes limits the size of a configuration file.
const maxConfigBytes = 1 << 20

// ConfigFile applies a YAML file to the flags of a parsed command. The file's keys are flag names. Its
// values go to the flags' decoders as text, so YAML's implicit types play no part: "off" is not a boolean,
// and "0755" is not octal.
//
// Errors must not reveal a secret. They quote a value only if a decoder rejects it, and the flags that
// hold secrets accept any text.
type ConfigFile struct {
	Path string
	// Check applies the command's own rules to an entry, before its text is decoded. Its error must name the flag.
	Check func(flag *kong.Flag, text string) error
	// NewParser returns an unused parser for the command, which suggests flags for an unknown key.
	NewParser func() (*kong.Kong, error)

	command *kong.Context
	flags   map[string]*kong.Flag // by name
}

// Apply sets the flags that are set neither on the command line nor in the environment. It
// validates every entry, applies the valid entries, and returns the errors of all others.
func (f *ConfigFile) Apply(command *kong.Context) error {
	f.command, f.flags = command, make(map[string]*kong.Flag)
	for _, flag := range command.Selected().Flags {
		if flag.Name != "config" {
			f.flags[flag.Name] = flag
		}
	}
	root, err := f.read()
	if err != nil || root == nil {
		return err
	}
	errs := []error{f.checkKeys(root)}
	for entry := range slices.Chunk(root.Content, 2) {
		if err := f.applyEntry(entry[0], entry[1]); err != nil {
			errs = append(errs, fmt.Errorf("%s:%d: %w", f.Path, entry[0].Line, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return command.Validate() // constraints between flags
}

// read returns the file's top-level mapping, or nil if the file has no settings.
func (f *ConfigFile) read() (*yaml.Node, error) {
	// A pipe would be empty at the first reload, which would silently restore the defaults.
	if info, err := os.Stat(f.Path); err == nil && (!info.Mode().IsRegular() || info.Size() > maxConfigBytes) {
		return nil, fmt.Errorf("%s: must be a regular file of at most %d bytes", f.Path, maxConfigBytes)
	}
	text, err := os.ReadFile(f.Path)
	if err != nil {
		return nil, err
	}
	var root *yaml.Node
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return root, nil
		} else if err != nil {
			return nil, f.syntaxError(err)
		}
		switch content := document.Content[0]; {
		case content.ShortTag() == "!!null":
		case root != nil:
			return nil, fmt.Errorf("%s:%d: second YAML document; remove the --- before it", f.Path, content.Line)
		case content.Kind != yaml.MappingNode:
			return nil, fmt.Errorf(`%s:%d: expected lines of the form "flag-name: value"`, f.Path, content.Line)
		default:
			root = content
		}
	}
}

const quoteHint = "put quotes around text that starts with a symbol such as *, ! or &"

// syntaxError rewrites an error of the YAML parser.
func (f *ConfigFile) syntaxError(err error) error {
	load, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return fmt.Errorf("%s: invalid YAML: %w", f.Path, err)
	}
	lines := strconv.Itoa(load.Mark.Line)
	switch start := load.ContextMark.Line; {
	case load.Stage == yaml.ReaderStage: // the message shows a byte, which may belong to a secret
		return fmt.Errorf("%s: invalid YAML; save the file as UTF-8 text, without control characters", f.Path)
	case load.Stage == yaml.ComposerStage:
		// An unquoted value that starts with an asterisk is an alias. The message repeats it, but it may be a secret.
		return fmt.Errorf("%s:%s: invalid YAML; %s", f.Path, lines, quoteHint)
	case load.Stage == yaml.ScannerStage && start > 0 && start < load.Mark.Line:
		lines = fmt.Sprintf("%d-%s", start, lines) // from the start of the key or the quote to where the parser gave up
	}
	return fmt.Errorf("%s:%s: invalid YAML: %s; indent with spaces, put a space after each key's colon, and %s",
		f.Path, lines, load.Message, quoteHint)
}

// checkKeys reports the duplicate keys of a mapping and of the mappings in it.
func (f *ConfigFile) checkKeys(mapping *yaml.Node) error {
	var errs []error
	lines := make(map[string]int)
	for entry := range slices.Chunk(mapping.Content, 2) {
		key, value := entry[0], entry[1]
		if first, ok := lines[key.Value]; ok {
			errs = append(errs,
				fmt.Errorf("%s:%d: duplicate of the key on line %d; remove one of them", f.Path, key.Line, first))
		}
		lines[key.Value] = key.Line
		if value.Kind == yaml.MappingNode {
			errs = append(errs, f.checkKeys(value))
		}
	}
	return errors.Join(errs...)
}

// applyEntry validates one entry and, unless it is overridden, sets its flag.
func (f *ConfigFile) applyEntry(key, value *yaml.Node) error {
	flag := f.flags[key.Value]
	if flag == nil || key.Kind != yaml.ScalarNode {
		return f.unknownKey(key, value)
	}
	text, err := flagText(flag, value)
	if err != nil {
		return fmt.Errorf("%s: %w", flag.Name, err)
	}
	if swallowed := f.swallowedKey(text); swallowed != "" {
		return fmt.Errorf("%s: the value runs into the key %s; check its quotes and indentation", flag.Name, swallowed)
	}
	if err := f.Check(flag, text); err != nil {
		return err
	}
	if flag.Enum != "" && !flag.IsSlice() && !flag.EnumMap()[text] {
		return fmt.Errorf("%s: must be one of %s", flag.Name, strings.Join(flag.EnumSlice(), ", "))
	}

	overridden, err := f.isOverridden(flag, text)
	if err != nil {
		return fmt.Errorf("%s: %w", flag.Name, err)
	}
	flag.Set = overridden // kong checks that a file exists only while the flag is not set
	decoded := reflect.New(flag.Target.Type()).Elem()
	if err := flag.Parse(kong.Scan().PushTyped(text, kong.FlagValueToken), decoded); err != nil {
		return fmt.Errorf("%s: %w", flag.Name, f.redact(errors.Unwrap(err), value))
	}
	if !overridden {
		flag.Apply(decoded)
		f.command.Path = append(f.command.Path, &kong.Path{Flag: flag, Resolved: true}) // for HasFlag
	}
	return nil
}

// swallowedKey returns the key of a later line that YAML has folded into a value, or "". That line may hold a secret,
// which a message about the value would show.
func (f *ConfigFile) swallowedKey(text string) string {
	for i, word := range strings.Fields(text) {
		if key, _, ok := strings.Cut(word, ":"); ok && i > 0 && f.flags[key] != nil {
			return key
		}
	}
	return ""
}

// redact replaces a decoder's error if it may quote a secret: one that was given in place of a path, or
// that belongs to a setting that was indented by mistake.
func (f *ConfigFile) redact(err error, value *yaml.Node) error {
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		return pathErr.Err
	}
	for _, child := range value.Content {
		if f.flags[child.Value] != nil {
			return fmt.Errorf("invalid value; check the indentation of %s on line %d", child.Value, child.Line)
		}
	}
	return err
}

// isOverridden reports whether the command line or the environment sets the flag. It returns an error if
// an empty variable would discard the file's text. Templates often produce such variables by accident,
// and the node would then run without its tokens or TLS.
func (f *ConfigFile) isOverridden(flag *kong.Flag, text string) (bool, error) {
	if HasFlag(f.command, flag.Name) {
		return true, nil
	}
	for _, name := range flag.Envs {
		if value, ok := os.LookupEnv(name); ok && value == "" && text != "" {
			return true, fmt.Errorf("%s is empty and would override this value; unset it, or remove the key", name)
		} else if ok {
			return true, nil
		}
	}
	return false, nil
}

var plausibleKey = regexp.MustCompile(`^[A-Za-z_.-]{1,40}$`)

// unknownKey returns the error for a key that is not a flag, with a suggestion if there is a similar flag.
func (f *ConfigFile) unknownKey(key, value *yaml.Node) error {
	const listHint = "the keys are the flags in quipu serve --help, except config"
	if !plausibleKey.MatchString(key.Value) || value.ShortTag() == "!!null" {
		return errors.New("unknown key; " + listHint) // it may be part of a secret
	}
	name := strings.ToLower(strings.NewReplacer("_", "-", ".", "-").Replace(key.Value))
	name = strings.TrimPrefix(strings.TrimLeft(name, "-"), "quipu-")
	if value.Kind == yaml.MappingNode && len(value.Content) > 0 && f.flags[name+"-"+value.Content[0].Value] != nil {
		name += "-" + value.Content[0].Value // keys are not nested
	}
	if f.flags[name] != nil {
		return fmt.Errorf("unknown key %q, did you mean %q?", key.Value, name)
	}
	// Let kong find similar names, as it does for the command line.
	if parser, err := f.NewParser(); err == nil && name != "config" {
		trace, err := kong.Trace(parser, []string{f.command.Selected().Name, "--" + name + "="})
		if err == nil && trace.Error != nil {
			if _, similar, ok := strings.Cut(trace.Error.Error(), "did you mean "); ok {
				return fmt.Errorf("unknown key %q, did you mean %s", key.Value, strings.ReplaceAll(similar, `"--`, `"`))
			}
		}
	}
	return fmt.Errorf("unknown key %q; %s", key.Value, listHint)
}

// flagText converts a YAML value to the text that the flag would have on the command line.
func flagText(flag *kong.Flag, value *yaml.Node) (string, error) {
	if value.Kind != yaml.SequenceNode && value.Kind != yaml.MappingNode {
		text, err := scalarText(value)
		if spelled, ok := map[string]string{"on": "true", "off": "false"}[text]; ok && flag.IsBool() {
			text = spelled
		}
		return text, err
	}
	if !flag.IsCumulative() {
		return "", errors.New("expected a single value; put quotes around text that starts with [ or {")
	}
	var elements []string
	for i, child := range value.Content {
		text, err := scalarText(child)
		if err != nil {
			return "", fmt.Errorf("line %d: %w", child.Line, err)
		}
		if value.Kind == yaml.MappingNode && i%2 == 1 {
			elements[len(elements)-1] += "=" + text
		} else {
			elements = append(elements, text)
		}
	}
	if value.Kind == yaml.MappingNode && !flag.IsMap() {
		return "", errors.New("expected a list, such as [a, b]")
	}
	separator := ','
	if _, custom := flag.Target.Addr().Interface().(encoding.TextUnmarshaler); flag.IsMap() && !custom {
		separator = flag.Tag.MapSep
	}
	return kong.JoinEscaped(elements, separator), nil
}

// scalarText returns the text of a scalar. It rejects anchors and tags, because they would silently
// remove the first word from a value such as a password.
func scalarText(value *yaml.Node) (string, error) {
	switch {
	case value.Kind == yaml.AliasNode, value.Anchor != "", value.Style&yaml.TaggedStyle != 0:
		return "", errors.New("YAML anchors, aliases and tags are not supported; " + quoteHint)
	case value.Kind != yaml.ScalarNode:
		return "", errors.New("expected a single value, not a nested list or mapping")
	case value.ShortTag() == "!!null":
		return "", errors.New("missing value; remove the key to use the default")
	}
	return value.Value, nil
}
