package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// Grace periods before the remaining ranks are terminated.
const (
	reportGrace    = 5 * time.Second  // after a rank fails
	interruptGrace = 2 * time.Second  // after a signal
	summaryGrace   = 30 * time.Second // after a signal with -N 0; filling large buffers takes time
)

// runProcesses launches the ranks as local processes with args and returns the exit status.
func runProcesses(ctx context.Context, o *options, args []string) int {
	if err := o.checkOutputs(); err != nil { // before any rank starts
		return cli.Finish("arbench", err)
	}
	m, err := startStoreServer(o.ranks)
	if err != nil {
		return cli.Finish("arbench", err)
	}
	defer m.Close()
	var printer ranks.Printer
	reports, from := make([]rankReport, o.ranks), make([]*os.File, o.ranks)
	supervisor := ranks.Supervisor{Ranks: o.ranks, FailureGrace: reportGrace, SignalGrace: interruptGrace,
		Command: func(rank int) (cmd *exec.Cmd, err error) {
			cmd, from[rank], err = rankCommand(args, rank, m, &printer)
			return cmd, err
		},
		OnExit: func(o ranks.Outcome, _ bool) bool {
			reports[o.Rank] = readReport(from[o.Rank])
			from[o.Rank].Close()
			return !reports[o.Rank].Usage
		},
	}
	if o.cycles == 0 {
		supervisor.SignalGrace = summaryGrace
	}
	ended, err := supervisor.Run(ctx, ranks.Notify())
	if err != nil {
		return cli.Finish("arbench", err)
	}
	v := jobResult{endless: o.cycles == 0, interrupted: func() bool { return ctx.Err() != nil }}
	for rank, o := range ended {
		v.outcomes = append(v.outcomes, outcome{o, reports[rank]})
	}
	v.print(os.Stderr)
	return v.status()
}

// rankCommand returns the command that runs this executable as a rank, and the read end of its
// report pipe. Only rank 0 inherits standard output.
func rankCommand(args []string, rank int, m *storeServer, printer *ranks.Printer) (*exec.Cmd, *os.File, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	from, to, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	cmd := exec.Command(self, args...)
	cmd.Env = append(append(os.Environ(), m.environment(rank)...), reportVariable+"=3")
	cmd.ExtraFiles = []*os.File{to}
	if rank == 0 {
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	} else {
		_, cmd.Stderr = printer.Rank(ranks.Destination{}, ranks.Destination{To: os.Stderr, Label: fmt.Sprintf("[rank %d] ", rank)})
	}
	return cmd, from, nil
}
