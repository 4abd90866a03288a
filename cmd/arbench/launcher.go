package main

import (
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// launcher describes the launcher that started this process, if any.
type launcher struct {
	found       bool
	builtin     bool // the launcher is a parent arbench process
	rank, ranks int
}

// findLauncher detects the launcher from the environment.
func findLauncher() (launcher, error) {
	l, found, err := rendezvous.FromEnv(os.Getenv)
	if err != nil {
		return launcher{}, cli.Usagef("%w", err)
	}
	return launcher{found: found, builtin: os.Getenv(reportVariable) != "", rank: l.Rank, ranks: l.WorldSize}, nil
}

// warn prints a warning on rank 0 if -np was given under an external launcher.
func (l launcher) warn(o *options) {
	if o.ranksSet && !l.builtin && l.rank == 0 {
		fmt.Fprintf(os.Stderr, "arbench: -np %d has no effect under a launcher (world size is %d)\n", o.ranks, l.ranks)
	}
}
