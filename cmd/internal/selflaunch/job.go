package selflaunch

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	"golang.org/x/term"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/jobstore"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

// Grace periods before the remaining ranks are terminated.
const (
	reportGrace    = 5 * time.Second // after a rank fails
	interruptGrace = 2 * time.Second // after a signal

	// EndlessGrace applies after a signal to an Endless job, whose ranks then write their results.
	// They may have to finish filling large buffers first.
	EndlessGrace = 30 * time.Second
)

// Job describes the ranks that this process launches.
type Job struct {
	Program string   // name of the command, which prefixes its messages
	Args    []string // command line of each rank, without the executable
	Ranks   int
	Endless bool // the ranks run until they are interrupted, which is then not a failure
}

// Run starts this executable once per rank and waits for the ranks. It prints their failures and
// returns the exit status of the command. Canceling ctx interrupts the ranks.
func (j Job) Run(ctx context.Context) int {
	store, err := jobstore.Open(j.Program)
	if err != nil {
		return cli.Finish(j.Program, err)
	}
	defer store.Close()

	var printer ranks.Printer
	reportPipes := make([]*os.File, j.Ranks)
	outcomes := make([]outcome, j.Ranks)
	supervisor := ranks.Supervisor{
		Ranks:        j.Ranks,
		FailureGrace: reportGrace,
		SignalGrace:  interruptGrace,
		OnReaped:     store.ProcessExited,
		Command: func(rank int) (*exec.Cmd, error) {
			cmd, pipe, err := j.command(rank, store, &printer)
			reportPipes[rank] = pipe
			return cmd, err
		},
		OnExit: func(exit ranks.Outcome, _ bool) (keepOthers bool) {
			pipe := reportPipes[exit.Rank]
			defer pipe.Close()
			r := readReport(pipe)
			outcomes[exit.Rank].report = r
			return !r.Usage // the others may be waiting for this rank to join
		},
	}
	if j.Endless {
		supervisor.SignalGrace = EndlessGrace
	}

	exits, err := supervisor.Run(ctx, ranks.Notify())
	_ = printer.Flush() // an error on standard error cannot be reported
	if err != nil {
		return cli.Finish(j.Program, err)
	}
	for rank, exit := range exits {
		outcomes[rank].Outcome = exit
	}
	return j.finish(ctx, outcomes)
}

// command returns the command that runs this executable as rank, and the read end of its report pipe.
// Only rank 0 inherits standard output.
func (j Job) command(rank int, store *jobstore.Store, printer *ranks.Printer) (*exec.Cmd, *os.File, error) {
	self, err := ranks.Executable()
	if err != nil {
		return nil, nil, err
	}
	parentEnd, childEnd, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}

	cmd := exec.Command(self, j.Args...)
	position := jobstore.Position{Rank: rank, Size: j.Ranks, LocalRank: rank, LocalSize: j.Ranks}
	cmd.Env = slices.Concat(os.Environ(), store.Variables(), position.Variables())
	cmd.ExtraFiles = []*os.File{childEnd}
	cmd.Env = append(cmd.Env, reportVariable+"=3") // the descriptor of the first extra file

	if rank == 0 {
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
	} else {
		labeled := ranks.Destination{
			To:         os.Stderr,
			Label:      fmt.Sprintf("[rank %d] ", rank),
			IsTerminal: term.IsTerminal(int(os.Stderr.Fd())),
		}
		_, cmd.Stderr = printer.Rank(ranks.Destination{}, labeled)
	}
	return cmd, parentEnd, nil
}

// Summarize takes the place of Run for ranks that have run as goroutines. Given the error of each rank,
// it prints their failures and returns the exit status of the command.
func (j Job) Summarize(ctx context.Context, errs []error) int {
	outcomes := make([]outcome, len(errs))
	for rank, err := range errs {
		outcomes[rank].Outcome = ranks.Outcome{Rank: rank, Status: cli.StatusOf(err)}
		outcomes[rank].report = newReport(err)
	}
	return j.finish(ctx, outcomes)
}

// finish prints the failures among outcomes and returns the exit status of the command.
func (j Job) finish(ctx context.Context, outcomes []outcome) int {
	r := result{outcomes: outcomes, interrupted: ctx.Err() != nil, endless: j.Endless}
	for _, line := range r.lines() {
		fmt.Fprintf(os.Stderr, "%s: %s\n", j.Program, line)
	}
	return r.status()
}
