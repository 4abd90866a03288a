package cli

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/allreduce"
)

// ProgramName returns the program's name and version, such as "arbench v1.2.3".
func ProgramName(program string) string {
	version := "(devel)"
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		version = info.Main.Version
	}
	return program + " " + version
}

// GoVersion returns the toolchain and platform, such as "go1.26.0 linux/amd64".
func GoVersion() string {
	return fmt.Sprintf("%s %s/%s", runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// VersionLine returns the output of --version.
func VersionLine(program string) string {
	library := "ringo"
	if program == library { // "ringo v1.2.3, ringo 1.2.3" would not say which is which
		library = "library"
	}
	return fmt.Sprintf("%s, %s %s, %s", ProgramName(program), library, allreduce.Version, GoVersion())
}

// versionCommand returns the "version" subcommand, which prints the same as --version.
func versionCommand() *cobra.Command {
	c, _ := Subcommand("version", "print the version", "Print the versions of the command, the library and Go.",
		func(c *cobra.Command) error { return WriteErr(fmt.Fprintln(c.OutOrStdout(), c.Root().Version)) })
	return c
}
