package cli

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/ringo-ccl/ringo/allreduce"
)

// ProgramName is a program and its version, as in "arbench v1.2.3".
func ProgramName(program string) string {
	version := "(devel)"
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		version = info.Main.Version
	}
	return program + " " + version
}

// GoVersion is the toolchain and the platform, as in "go1.26.0 linux/amd64".
func GoVersion() string {
	return fmt.Sprintf("%s %s/%s", runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// VersionLine is what --version prints.
func VersionLine(program string) string {
	return fmt.Sprintf("%s, ringo %s, %s", ProgramName(program), allreduce.Version, GoVersion())
}
