package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

func main() {
	if ranks.RunWatchdog() {
		return
	}
	os.Exit(run(os.Args[1:]))
}

// run executes the command line and returns the exit status.
func run(args []string) int {
	slog.SetDefault(slog.New(slog.NewTextHandler(os.Stderr, nil)))
	root := newRoot(args)
	root.SetArgs(cli.NormalizeDashes(root, args))
	return cli.Finish("arbench", root.Execute())
}

// runBenchmark runs one rank if a launcher is detected. Otherwise it launches all ranks with args.
func runBenchmark(o *options, args []string) int {
	l, err := findLauncher()
	if err != nil {
		return cli.Finish("arbench", err)
	}
	if err := o.validateEnvironment(l); err != nil {
		return cli.Finish("arbench", err)
	}
	o.printNotes(l)
	// Restore default handling after the first signal, so that a second one kills the process.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop)
	var status int
	switch {
	case l.found:
		status = l.run(o, func() error { return runRank(ctx, o, l.rank, o.config()) })
	case o.transport == "inproc":
		status = runGoroutines(ctx, o)
	default:
		status = runProcesses(ctx, o, args)
	}
	if status != cli.OK { // with -N 0, an interrupt is a normal exit
		reraiseIfInterrupted(ctx)
	}
	return status
}

// reraiseIfInterrupted kills this process with SIGINT if that signal canceled ctx.
func reraiseIfInterrupted(ctx context.Context) {
	if cause := context.Cause(ctx); cause != nil && strings.HasPrefix(cause.Error(), os.Interrupt.String()) {
		reraiseInterrupt()
	}
}
