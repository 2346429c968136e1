package cli

import (
	"fmt"
	"regexp"
	"runtime/debug"
)

// release is the newest release in CHANGELOG.md.
const release = "v0.4.0"

// pseudoVersion matches the end of the version that Go gives to a commit without a tag.
var pseudoVersion = regexp.MustCompile(`\d{14}-([0-9a-f]{8})[0-9a-f]{4}(\+dirty)?$`)

// buildVersion is the version of this binary. Kong passes it to Run methods that take one.
type buildVersion string

// resolveVersion returns the version that make gave to the linker, or else derives it from the module's version.
func resolveVersion(linkerVersion string) buildVersion {
	if linkerVersion != "" {
		return buildVersion(linkerVersion)
	}
	var moduleVersion string
	if info, ok := debug.ReadBuildInfo(); ok {
		moduleVersion = info.Main.Version
	}
	return versionOfModule(moduleVersion)
}

// versionOfModule returns the same form as scripts/version.sh: the tag, or else the release and the commit.
func versionOfModule(version string) buildVersion {
	match := pseudoVersion.FindStringSubmatch(version)
	switch {
	case version == "" || version == "(devel)":
		return release + "+devel"
	case match == nil:
		return buildVersion(version)
	case match[2] != "":
		return buildVersion(release + "+" + match[1] + "-dirty")
	default:
		return buildVersion(release + "+" + match[1])
	}
}

type versionCmd struct{}

func (versionCmd) Run(version buildVersion) error {
	fmt.Println("quipu", version)
	return nil
}
