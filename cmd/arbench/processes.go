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

// How long the other ranks have to report after one has failed, and to end
// after a signal to arbench.
const (
	reportGrace    = 5 * time.Second
	interruptGrace = 2 * time.Second
	summaryGrace   = 30 * time.Second // where the signal is the way to end, so that large buffers are filled first
)

// runProcesses starts the ranks as processes of this machine, with the same
// arguments, and waits for them.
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

// rankCommand is this program as a rank, and where its report comes from. Rank 0's
// standard output is ours; the other ranks have none.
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
