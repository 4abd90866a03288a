package main

import (
	"context"
	"os/signal"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// runLaunchedRank is one of the ranks that a launcher started.
func runLaunchedRank(ctx context.Context, o *options, l launcher) int {
	l.warn(o)
	if l.builtin { // its process group is not the terminal's, which may stop what writes from another
		signal.Ignore(syscall.SIGTTOU)
	}
	err := runRank(ctx, o, l.rank, o.config()) // the environment says the rest
	if l.builtin {
		sendReport(newRankReport(err))
		return cli.StatusOf(err)
	}
	return cli.Finish("arbench", err)
}
