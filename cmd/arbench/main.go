package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

func main() {
	if ranks.RunWatchdog() {
		return
	}
	os.Exit(run(os.Args[1:]))
}

// run is main with an exit status.
func run(args []string) int {
	slog.SetDefault(slog.New(slog.NewTextHandler(os.Stderr, nil)))
	root := newRoot(args)
	root.SetArgs(cli.NormalizeDashes(root, args))
	return cli.Finish("arbench", root.Execute())
}

// runBenchmark measures as a rank, or starts the ranks with the same args.
func runBenchmark(o *options, args []string) int {
	l, err := findLauncher()
	if err != nil {
		return cli.Finish("arbench", err)
	}
	if err := o.validateEnvironment(l); err != nil {
		return cli.Finish("arbench", err)
	}
	o.printNotes(l)
	// After the first signal, a second one ends this process at once.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop)
	var status int
	switch {
	case l.found:
		status = runLaunchedRank(ctx, o, l)
	case o.transport == "inproc":
		status = runGoroutines(ctx, o)
	default:
		status = runProcesses(ctx, o, args)
	}
	if status != cli.OK { // a run until Ctrl-C has ended well
		reraiseIfInterrupted(ctx)
	}
	return status
}

// reraiseIfInterrupted ends this process by the SIGINT that ended ctx, if one did.
func reraiseIfInterrupted(ctx context.Context) {
	if cause := context.Cause(ctx); cause != nil && strings.HasPrefix(cause.Error(), os.Interrupt.String()) {
		reraiseInterrupt()
	}
}
