// Package launch implements "ringo run", which starts a program as the ranks of a job and supervises them.
// "ringsim deploy" links it too, so that it needs no other executable.
package launch

import (
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/remote"
)

// selfArgument is the first argument of a process that [Self] describes.
const selfArgument = "__launch"

// Self returns the current executable, and the first argument with which it acts as "ringo run". Its main
// function must call [RunChild].
func Self() (program, arg string, err error) {
	program, err = ranks.Executable()
	return program, selfArgument, err
}

// RunChild reports whether this process is a copy of the executable that was started as a launcher, as its
// watchdog or as its agent on another host. If so, it does that work and returns the exit status. args is
// the command line without the name of the program.
func RunChild(args []string) (status int, isChild bool) {
	switch {
	case ranks.RunWatchdog():
		return cli.OK, true
	case remote.IsAgent():
		return cli.Finish("ringo", remote.RunAgent()), true
	case len(args) > 0 && args[0] == selfArgument:
		return cli.Finish("ringo", runLauncher(args[1:])), true
	}
	return 0, false
}

// runLauncher runs "ringo run" with the given flags and program.
func runLauncher(args []string) error {
	c := Command(args)
	c.SilenceErrors = true
	c.SilenceUsage = true
	c.SetArgs(cli.NormalizeDashes(c, args))
	return c.Execute()
}
