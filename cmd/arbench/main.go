package main

import (
	"context"
	"log/slog"
	"os"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
)

func main() { os.Exit(run(os.Args[1:])) }

// run executes the command line and returns the exit status.
func run(args []string) int {
	slog.SetDefault(slog.New(slog.NewTextHandler(os.Stderr, nil)))

	root := newRoot(args)
	root.SetArgs(cli.NormalizeDashes(root, args))
	return cli.Finish("arbench", root.Execute())
}

// runBenchmark runs one rank if a launcher is detected. Otherwise it launches all ranks with args.
func runBenchmark(o *options, args []string) int {
	l, err := selflaunch.Detect()
	if err != nil {
		return cli.Finish("arbench", err)
	}
	if err := o.validateEnvironment(l); err != nil {
		return cli.Finish("arbench", err)
	}
	if err := l.AwaitRank(context.Background(), o.joinTimeout); err != nil {
		return cli.Finish("arbench", err)
	}
	o.printNotes(l)
	if l.Found && o.ranksSet {
		l.WarnIgnoredRanks("arbench", o.ranks)
	}

	slog.SetDefault(slog.New(withoutJoined{slog.Default().Handler()}))
	ctx, stop := cli.InterruptContext()
	defer stop()

	var status int
	if l.Found {
		status = l.RunRank("arbench", func() error { return runRank(ctx, o, o.config(), o.gpu.Open) })
	} else {
		status = launchRanks(ctx, o, args)
	}
	if status != cli.OK { // with -N 0, an interrupt is a normal exit
		reraiseIfInterrupted(ctx)
	}
	return status
}

// launchRanks runs all ranks on this host and returns the exit status.
func launchRanks(ctx context.Context, o *options, args []string) int {
	job := selflaunch.Job{Program: "arbench", Args: args, Ranks: o.ranks, Endless: o.cycles == 0}
	if o.transport == "inproc" {
		return runGoroutines(ctx, o, job)
	}

	if err := o.checkOutputs(); err != nil { // before any rank starts
		return cli.Finish("arbench", err)
	}
	return job.Run(ctx)
}

// reraiseIfInterrupted kills this process with SIGINT if that signal canceled ctx.
func reraiseIfInterrupted(ctx context.Context) {
	cause := context.Cause(ctx)
	if cause != nil && strings.HasPrefix(cause.Error(), os.Interrupt.String()) {
		cli.ReraiseInterrupt()
	}
}
