package main

import (
	"context"
	"os/signal"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// runLaunchedRank runs this process as one rank under launcher l and returns the exit status.
func runLaunchedRank(ctx context.Context, o *options, l launcher) int {
	l.warn(o)
	if l.builtin { // ranks run in a background process group but write to the terminal
		signal.Ignore(syscall.SIGTTOU)
	}
	err := runRank(ctx, o, l.rank, o.config()) // Join reads the rest from the environment
	if l.builtin {
		sendReport(newRankReport(err))
		return cli.StatusOf(err)
	}
	return cli.Finish("arbench", err)
}
