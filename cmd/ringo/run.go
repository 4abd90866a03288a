package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/jobstore"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

const runHelp = `Launch PROGRAM as -np ranks on this host and supervise them.

Each rank receives RINGO_RANK, RINGO_WORLD_SIZE and the other variables that
allreduce.Join reads, as well as those set by torchrun. ringo hosts the
rendezvous store, so any rank can be replaced, including rank 0. If RINGO_STORE
is a ringo:// or etcd:// address, the ranks use that store instead.

Signals are forwarded to the ranks; a second termination signal kills them. If a
rank fails, the others have the --grace period to exit. With --restarts they
keep running and the failed rank is restarted: it calls allreduce.Join, and the
others admit it with Group.Grow. With --max-np, each SIGTTIN sent to ringo
adds a rank to the running group in the same way.

Rank 0 inherits standard input unless it is a terminal. The exit status is that
of the first rank to fail, or 128+N if that rank was killed by signal N.`

// runOptions holds the flags of "ringo run".
type runOptions struct {
	ranks, restarts int
	maxRanks        int // 0 if ranks cannot be added
	grace           time.Duration
	keepGoing       bool
	label           bool
}

// runCommand returns the "run" subcommand. args is the original command line, from which the
// program's arguments are taken so that cli.NormalizeDashes does not alter them.
func runCommand(args []string) *cobra.Command {
	e := &runOptions{ranks: 4, grace: 10 * time.Second, label: true}
	c := &cobra.Command{
		Use: "run [flags] [--] PROGRAM [ARGUMENT…]", DisableFlagsInUseLine: true,
		Short: "launch a program as multiple local ranks", Long: runHelp,
		Example: "ringo run -np 4 ./train -lr 0.1\nringo run -np 4 --restarts 3 -- ./train",
		Args: func(_ *cobra.Command, program []string) error {
			if len(program) == 0 {
				return cli.Usagef("missing program, as in: ringo run -np 4 ./train")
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
	f.Add("", "np", "N", "4", "number of ranks to launch", cli.Into(&e.ranks, cli.Int), cli.NoCompletion)
	f.Add("", "max-np", "N", "", "add a rank on each SIGTTIN, up to N ranks", cli.Into(&e.maxRanks, cli.Int), cli.NoCompletion)
	f.Add("", "restarts", "N", "", "restart failed ranks, at most N times in total",
		cli.Into(&e.restarts, cli.Int), cli.NoCompletion)
	f.Add("", "keep-going", "", "",
		"keep the other ranks running after a failure (see Group.Shrink); exit with 0 if any rank succeeds",
		cli.Into(&e.keepGoing, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "grace", "TIME", "10s", "time allowed for ranks to exit after a failure or signal",
		cli.Into(&e.grace, cli.Duration), cli.NoCompletion)
	f.Add("", "label", "", "true", "prefix output lines with the rank; disable with --label=false",
		cli.Into(&e.label, strconv.ParseBool), cli.NoCompletion)
	return c
}

func (e *runOptions) validate() error {
	switch {
	case e.ranks < 1 || e.ranks > ranks.Max:
		return cli.Usagef("-np %d: want 1 to %d ranks", e.ranks, ranks.Max)
	case e.maxRanks != 0 && (e.maxRanks < e.ranks || e.maxRanks > ranks.Max):
		return cli.Usagef("--max-np %d: want %d (-np) to %d ranks", e.maxRanks, e.ranks, ranks.Max)
	case e.restarts < 0:
		return cli.Usagef("--restarts %d: want 0 or more", e.restarts)
	case e.grace < 0:
		return cli.Usagef("--grace %v: want a non-negative duration, such as 30s", e.grace)
	}
	return nil
}

// Conventional shell exit statuses for a program that cannot be started.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
)

// run launches program and returns the exit status.
func (e *runOptions) run(program []string) int {
	if _, err := exec.LookPath(program[0]); err != nil {
		fmt.Fprintf(os.Stderr, "ringo: %v\n", err)
		if errors.Is(err, fs.ErrPermission) {
			return exitNotExecutable
		}
		return exitNotFound
	}
	store, err := jobstore.Open("ringo")
	if err != nil {
		return cli.Finish("ringo", err)
	}
	defer store.Close()
	watchdog, err := ranks.StartWatchdog()
	if err != nil {
		return cli.Finish("ringo", err)
	}
	defer watchdog.Close()
	torch, err := torchrunVariables()
	if err != nil {
		return cli.Finish("ringo", err)
	}
	t := runReporter{runOptions: e, writers: make([]*ranks.LineWriter, max(e.ranks, e.maxRanks))}
	supervisor := ranks.Supervisor{Ranks: e.ranks, MaxRanks: e.maxRanks, Restarts: e.restarts, KeepGoing: e.keepGoing,
		FailureGrace: e.grace, SignalGrace: e.grace, Watchdog: watchdog,
		Command: func(rank int) (*exec.Cmd, error) {
			cmd := exec.Command(program[0], program[1:]...)
			size := max(e.ranks, rank+1)
			cmd.Env = slices.Concat(os.Environ(), store.Environment(rank, size), torch(rank, size))
			if rank == 0 && !term.IsTerminal(int(os.Stdin.Fd())) {
				cmd.Stdin = os.Stdin
			}
			cmd.Stdout, cmd.Stderr = t.output(rank)
			return cmd, nil
		},
		OnAdd: t.onAdd, OnReaped: store.ProcessExited, OnExit: t.onExit,
	}
	return t.supervise(&supervisor)
}

// supervise runs the job, writes all its output and returns the exit status.
func (t *runReporter) supervise(supervisor *ranks.Supervisor) int {
	signals := ranks.Notify(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
	if t.maxRanks > 0 {
		signal.Notify(signals, ranks.AddSignal) // even if the shell left it ignored
	}
	s := cli.Failed
	if outcomes, err := supervisor.Run(context.Background(), signals); err != nil {
		t.logf("%v", err)
	} else {
		s = t.finish(outcomes)
	}
	if err := supervisor.Flush(&t.printer, signals); err != nil {
		var p ranks.Printer // standard error may be blocked too
		p.Print(os.Stderr, fmt.Appendf(nil, "ringo: output is incomplete: %v\n", err))
		_ = supervisor.Flush(&p, signals)
		s = cmp.Or(s, cli.Failed)
	}
	if s == 128+int(syscall.SIGINT) && t.first == nil { // ringo itself was interrupted
		cli.ReraiseInterrupt()
	}
	return s
}

// torchrunVariables returns a function that builds torchrun's environment for a rank. Programs that
// also use torch.distributed need it, including a free port for PyTorch's own store.
func torchrunVariables() (func(rank, ranks int) []string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("find a port for MASTER_PORT: %w", err)
	}
	_, port, _ := net.SplitHostPort(l.Addr().String()) // cannot fail for a TCP address
	l.Close()
	return func(rank, ranks int) []string {
		return strings.Fields(fmt.Sprintf("RANK=%d WORLD_SIZE=%d LOCAL_RANK=%d LOCAL_WORLD_SIZE=%d "+
			"MASTER_ADDR=127.0.0.1 MASTER_PORT=%s", rank, ranks, rank, ranks, port))
	}, nil
}

// runReporter labels the output of ranks launched by "ringo run" and reports their failures.
type runReporter struct {
	*runOptions
	printer   ranks.Printer
	writers   []*ranks.LineWriter // output of each rank's latest process
	restarted int
	first     *ranks.Outcome // root cause: the first failure without a restart
	last      []string       // last output lines of that rank
}

// output returns the writers for a new process of rank.
func (t *runReporter) output(rank int) (stdout, stderr io.Writer) {
	out, err := t.printer.Rank(ranks.Destination{To: os.Stdout, Label: t.labelFor(rank, os.Stdout)},
		ranks.Destination{To: os.Stderr, Label: t.labelFor(rank, os.Stderr)})
	t.writers[rank] = out
	return out, err
}

// labelFor returns the line prefix for rank, colored if to is a terminal.
func (t *runReporter) labelFor(rank int, to *os.File) string {
	if !t.label {
		return ""
	}
	label := fmt.Sprintf("[rank %*d]", len(fmt.Sprint(len(t.writers)-1)), rank)
	if term.IsTerminal(int(to.Fd())) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" {
		colors := []int{36, 33, 32, 35, 34, 96, 93, 92, 95, 94} // ANSI colors except red
		label = fmt.Sprintf("\x1b[%dm%s\x1b[0m", colors[rank%len(colors)], label)
	}
	return label + " "
}

func (t *runReporter) onAdd(rank int, err error) {
	if err != nil {
		t.logf("cannot add rank %d: %v", rank, err)
		return
	}
	t.logf("added rank %d", rank)
}

// onExit immediately reports the first failure and every failure that the job survives.
func (t *runReporter) onExit(o ranks.Outcome, again bool) bool {
	if !o.Failed() || o.Stopped {
		return true
	}
	reported := t.first != nil && !t.keepGoing
	// Prefer SIGKILL as the root cause, since it cannot result from another rank's failure.
	if !again && (t.first == nil || o.Signal == syscall.SIGKILL && t.first.Signal == 0) {
		t.first, t.last = &o, t.writers[o.Rank].Last()
	}
	if reported {
		return true
	}
	var then string
	switch {
	case again:
		t.restarted++
		then = fmt.Sprintf("; restarting (%d of %d)", t.restarted, t.restarts)
	case len(t.writers) == 1:
	case t.keepGoing:
		then = "; the other ranks keep running"
	default:
		then = fmt.Sprintf("; waiting %v for the other ranks to exit", t.grace)
	}
	t.logf("%s after %v%s", describeExit(o), o.Elapsed.Round(10*time.Millisecond), then)
	return true
}

func describeExit(o ranks.Outcome) string {
	return fmt.Sprintf("rank %d (pid %d) %s", o.Rank, o.PID, o.Describe())
}

// finish prints a summary of the failures, ending with the root cause, and returns the exit status.
func (t *runReporter) finish(outcomes []ranks.Outcome) int {
	if t.first == nil { // success, or stopped by a signal
		for _, o := range outcomes {
			if o.Failed() {
				return o.ExitCode()
			}
		}
		return cli.OK
	}
	if t.keepGoing && slices.ContainsFunc(outcomes, func(o ranks.Outcome) bool { return !o.Failed() }) {
		return cli.OK
	}
	t.reportOtherFailures(outcomes)
	switch {
	case len(t.writers) == 1: // already reported by onExit
	case len(t.last) == 0:
		t.logf("root cause: %s", describeExit(*t.first))
	default:
		t.logf("root cause: %s; last output:\n  %s", describeExit(*t.first), strings.Join(t.last, "\n  "))
	}
	return t.first.ExitCode()
}

// reportOtherFailures reports the failures other than the root cause, grouped by exit reason.
func (t *runReporter) reportOtherFailures(outcomes []ranks.Outcome) {
	var kinds []string
	by := map[string][]int{}
	for _, o := range outcomes {
		if !o.Failed() || o.Rank == t.first.Rank {
			continue
		}
		how := o.Describe()
		if o.Stopped {
			how = "did not exit and had to be terminated"
		}
		if by[how] == nil {
			kinds = append(kinds, how)
		}
		by[how] = append(by[how], o.Rank)
	}
	for _, how := range kinds {
		t.logf("%s %s", ranks.Format(by[how]), how)
	}
}

func (t *runReporter) logf(format string, args ...any) {
	t.printer.Print(os.Stderr, fmt.Appendf(nil, "ringo: "+format+"\n", args...))
}
