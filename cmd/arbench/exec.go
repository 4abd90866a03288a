package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

const execHelp = `Starts a program's ranks on this machine, and ends them together.

Each gets RINGO_RANK, RINGO_WORLD_SIZE and what else allreduce.Join needs, and the
variables of torchrun. Their store is here, so that it outlives each of them.

Signals are passed on; a second one kills. When a rank fails, the others have
--grace to end by themselves, as they do on an error of allreduce. With --restarts
they go on, and the rank is started again: its program calls allreduce.Join, and
the others let it in with Group.Grow.

Rank 0 reads standard input, unless that is a terminal. The exit status is that of
the rank that failed first, or 128 and the number of the signal that killed it.`

// execOptions is what "arbench exec" starts, and how.
type execOptions struct {
	ranks, restarts int
	grace           time.Duration
	keepGoing       bool
	label           bool
}

// execCommand is "arbench exec". args are the whole command line: flags of the program's that look
// like ours are as they were in it.
func execCommand(args []string) *cobra.Command {
	e := &execOptions{ranks: 4, grace: 10 * time.Second, label: true}
	c := &cobra.Command{
		Use: "exec [flags] [--] PROGRAM [ARGUMENT…]", Aliases: []string{"run"}, DisableFlagsInUseLine: true,
		Short: "start a program's ranks on this machine", Long: execHelp,
		Example: "arbench exec -np 4 ./train -lr 0.1\narbench exec -np 4 --restarts 3 -- ./train",
		Args: func(_ *cobra.Command, program []string) error {
			if len(program) == 0 {
				return cli.Usagef("name the program to start, as in arbench exec -np 4 ./train")
			}
			return e.validate()
		},
		RunE: func(_ *cobra.Command, program []string) error {
			if s := e.run(args[len(args)-len(program):]); s != cli.OK {
				return cli.Status(s)
			}
			return nil
		},
	}
	c.Flags().SortFlags = false
	c.Flags().SetInterspersed(false)
	f := &cli.Flags{Command: c, Group: "Flags"}
	f.Add("", "np", "N", "4", "ranks to start", cli.Into(&e.ranks, cli.Int), cli.NoCompletion)
	f.Add("", "restarts", "N", "", "start a rank that failed again, up to N times in all, while the others go on", cli.Into(&e.restarts, cli.Int), cli.NoCompletion)
	f.Add("", "keep-going", "", "", "a rank that failed does not end the others, which may go on with Group.Shrink; the exit status is 0 if one ends well", cli.Into(&e.keepGoing, cli.True), cli.NoCompletion)
	f.Add("", "grace", "D", "10s", "how long ranks have to end after another has failed, or after a signal", cli.Into(&e.grace, cli.Duration), cli.NoCompletion)
	f.Add("", "label", "", "true", "write the rank before each line; --label=false leaves lines as they are", cli.Into(&e.label, strconv.ParseBool), cli.NoCompletion)
	return c
}

func (e *execOptions) validate() error {
	switch {
	case e.ranks < 1 || e.ranks > maxRanks:
		return cli.Usagef("-np %d: give 1 to %d ranks", e.ranks, maxRanks)
	case e.restarts < 0:
		return cli.Usagef("--restarts %d: give how often a rank may be started again, or 0", e.restarts)
	case e.grace < 0:
		return cli.Usagef("--grace %v: give a duration, such as 30s", e.grace)
	}
	return nil
}

// The exit statuses that shells have for a program that cannot be started.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
)

// run returns the exit status.
func (e *execOptions) run(program []string) int {
	if _, err := exec.LookPath(program[0]); err != nil {
		fmt.Fprintf(os.Stderr, "arbench: %v\n", err)
		if errors.Is(err, fs.ErrPermission) {
			return exitNotExecutable
		}
		return exitNotFound
	}
	m, err := startStoreServer(e.ranks)
	if err != nil {
		return cli.Finish("arbench", err)
	}
	defer m.Close()
	watchdog, err := ranks.StartWatchdog()
	if err != nil {
		return cli.Finish("arbench", err)
	}
	defer watchdog.Close()
	torch, err := torchrunVariables()
	if err != nil {
		return cli.Finish("arbench", err)
	}
	t := execReporter{execOptions: e, writers: make([]*ranks.LineWriter, e.ranks)}
	supervisor := ranks.Supervisor{Ranks: e.ranks, Restarts: e.restarts, KeepGoing: e.keepGoing, FailureGrace: e.grace, SignalGrace: e.grace, Watchdog: watchdog,
		Command: func(rank int) (*exec.Cmd, error) {
			cmd := exec.Command(program[0], program[1:]...)
			cmd.Env = append(append(os.Environ(), m.environment(rank)...), torch(rank, e.ranks)...)
			if rank == 0 && !term.IsTerminal(int(os.Stdin.Fd())) {
				cmd.Stdin = os.Stdin
			}
			cmd.Stdout, cmd.Stderr = t.output(rank)
			return cmd, nil
		},
		OnExit: t.onExit,
	}
	outcomes, err := supervisor.Run(context.Background(), ranks.Notify(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2))
	if err != nil {
		return cli.Finish("arbench", err)
	}
	s := t.finish(outcomes)
	if s == 128+int(syscall.SIGINT) && t.first == nil { // which came to us
		reraiseInterrupt()
	}
	return s
}

// reraiseInterrupt ends this process by SIGINT: a shell that runs it in a loop ends the loop only then.
func reraiseInterrupt() {
	signal.Reset(os.Interrupt)
	_ = syscall.Kill(os.Getpid(), syscall.SIGINT)
	time.Sleep(time.Second) // until it arrives
}

// torchrunVariables returns what torchrun tells its ranks, for programs that use torch.distributed beside
// this library: its store needs a port of its own.
func torchrunVariables() (func(rank, ranks int) []string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("find a port for MASTER_PORT: %w", err)
	}
	_, port, _ := net.SplitHostPort(l.Addr().String()) // has both
	l.Close()
	return func(rank, ranks int) []string {
		return strings.Fields(fmt.Sprintf("RANK=%d WORLD_SIZE=%d LOCAL_RANK=%d LOCAL_WORLD_SIZE=%d MASTER_ADDR=127.0.0.1 MASTER_PORT=%s", rank, ranks, rank, ranks, port))
	}, nil
}
