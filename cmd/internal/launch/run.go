package launch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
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
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/remote"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

const runHelp = `Launch PROGRAM as -np ranks and supervise them.

Each rank receives the variables that allreduce.Join reads, such as RINGO_RANK,
and the variables that torchrun would set. Rank 0 inherits standard input,
unless that is a terminal. ringo forwards signals to the ranks, and kills them
after a second termination signal.

The ranks find each other through a rendezvous store. ringo hosts this store, so
even rank 0 can be replaced. To use another store, set RINGO_STORE to its
ringo:// or etcd:// address.

Output: ringo prints the output of the ranks line by line. A file or a pipe gets
each line of up to 16 MiB whole, including its carriage returns. When a rank has
exited, its children, such as tee, have the --grace period to close its output,
or 2s if a replacement is waiting. ringo then kills its process group.

Crowded hosts: With more than 16 ranks per CPU on a host, ringo starts the ranks
gradually and lowers their priority, so that the store keeps responding. It also
sets GOMAXPROCS=1 for them, unless you have set that variable.

Other hosts: With --hosts or --hostfile, the ranks fill the slots of those hosts
in order, and -np defaults to the number of slots minus --spares. Each host
needs ssh access without a prompt, and the system and architecture of this host.
If PROGRAM is a path or a Go program, ringo copies it there. Otherwise each host
searches its PATH. Remote ranks receive the variables of -x, and the RINGO_*
variables except those that describe one host: RINGO_ADVERTISE, RINGO_NODE and
RINGO_PLACE. They run in the current directory, or in the home directory if
their host lacks the current one. Behind NAT, set RINGO_ADVERTISE to the public
address in the login environment of each host, including this one.

A host is lost when its ssh connection ends, or stalls for twice
RINGO_PEER_TIMEOUT. Its ranks are then killed, and ringo does not use the host
again. The job survives this only with --spares or --keep-going. On a cluster,
use Slurm or Kubernetes instead of ssh.

Failures: By default, the first failure of a rank ends the job, and the other
ranks have the --grace period to exit. With --restarts, the other ranks keep
running and ringo starts a replacement, which they admit with Group.Grow. Every
process that fails uses up one restart, even a replacement that fails only
because all other ranks have died while it was joining.

A replacement waits in Join for as long as the job is running. A rank that is
frozen or stuck never exits. If a restart is left, ringo therefore kills a rank
a few seconds after the others have excluded it, and replaces it. Otherwise the
rank may keep running, and may call Join again, until the job ends.

The job refuses a replacement that does not match it, for example because the
program has changed. Another attempt would be refused too, so ringo does not
restart the refused process, and its exit uses up no restart. ringo starts that
rank again only if all other ranks fail too, and are replaced together.

More processes: With --spares, additional processes wait in Join until
Group.Recover gives them the places of failed ranks. Without that flag,
RINGO_SPARES=N makes spares of the last N of the -np processes, as it does under
other launchers. With --max-np, each SIGTTIN that ringo receives starts one more
rank, which the others admit with Group.Grow. When the last member of the job
has exited, ringo stops the processes that still wait to join, and ignores their
exit status.

Exit status: ringo exits with 0 if no failure has ended the job, and all members
of its last group have exited with 0. It exits with 75 (ddp.StatusStopped) if
they have stopped on request, which is not a failure. Otherwise ringo prints the
root cause, which is the first failure from which the job did not recover. It
then exits with the status of that rank, with 128+N if signal N killed the rank,
or with 255 if the rank's host was lost.

The first failure that ringo sees is not always the cause. Suppose that the
kernel kills rank 3 for lack of memory, and that ringo first sees rank 1 exit
with an error about rank 3. A SIGKILL from outside or a lost host takes
precedence over an ordinary exit, so ringo names rank 3 and exits with 137. If a
rank exits after a timeout, the summary names the rank that kept it waiting, but
the exit status is still that of the rank that timed out.

A rank that exits with 0 is never restarted, even if it has exited too early. If
another rank fails because it still needed that rank, the summary names the rank
that exited. Other ranks may instead wait for it forever, in Join or because
they are fewer than RINGO_MIN_SIZE. ringo stops them after the --grace period,
and exits with 1.`

const runExamples = `ringo run -np 4 ./train -lr 0.1
ringo run -np 4 --spares 1 --restarts 3 -- ./train
ringo run --hosts a:4,b:4,c:4 --spares 4 -x CUDA_VISIBLE_DEVICES ./train`

// runOptions holds the flags of "ringo run".
type runOptions struct {
	ranks, restarts int
	spares          int // in addition to ranks
	maxRanks        int // 0 if ranks cannot be added
	grace           time.Duration
	keepGoing       bool
	label           bool
	hostOptions
}

// Command returns the "run" subcommand. args is the original command line, from which the
// program's arguments are taken so that cli.NormalizeDashes does not alter them.
func Command(args []string) *cobra.Command {
	o := &runOptions{ranks: 4, grace: 10 * time.Second, label: true, hostOptions: hostOptions{ssh: "ssh"}}
	c := &cobra.Command{
		Use:                   "run [flags] [--] PROGRAM [ARGUMENT…]",
		DisableFlagsInUseLine: true,
		SuggestFor:            []string{"exec", "launch"},
		Short:                 "launch a program as multiple ranks, here or over ssh",
		Long:                  runHelp,
		Example:               runExamples,
		Args: func(c *cobra.Command, program []string) error {
			if len(program) == 0 {
				return cli.Usagef("missing program, as in: ringo run -np 4 ./train")
			}
			return o.complete(c.Flags().Changed)
		},
		RunE: func(_ *cobra.Command, normalized []string) error {
			program := args[len(args)-len(normalized):]
			status, interrupted := o.run(program)
			if interrupted { // after run's deferred cleanup, which the signal would skip
				cli.ReraiseInterrupt()
			}
			if status != cli.OK {
				return cli.Status(status)
			}
			return nil
		},
	}
	c.Flags().SortFlags = false
	c.Flags().SetInterspersed(false) // flags after PROGRAM are its own

	f := &cli.Flags{Command: c, Group: "Flags"}
	f.Add("n", "np", "N", "4", "number of ranks to launch", cli.Into(&o.ranks, cli.Int), cli.NoCompletion)
	f.Add("", "spares", "N", "", "launch N more processes that take the places of failed ranks; the job keeps going",
		cli.Into(&o.spares, cli.Int), cli.NoCompletion)
	f.Add("", "max-np", "N", "", "add a rank on each SIGTTIN, up to N ranks", cli.Into(&o.maxRanks, cli.Int), cli.NoCompletion)
	f.Add("", "restarts", "N", "", "restart failed ranks, at most N times in total",
		cli.Into(&o.restarts, cli.Int), cli.NoCompletion)
	f.Add("", "keep-going", "", "",
		"keep the other ranks running after a failure (see Group.Recover)",
		cli.Into(&o.keepGoing, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "grace", "TIME", "10s", "time allowed for ranks to exit after a failure or signal, and for their children to finish writing",
		cli.Into(&o.grace, cli.Duration), cli.NoCompletion)
	f.Add("", "label", "", "true", "prefix output lines with the rank; disable with --label=false",
		cli.Into(&o.label, strconv.ParseBool), cli.NoCompletion)

	f.Group = "Hosts"
	o.hostOptions.addFlags(f)
	adviseOnOtherLaunchers(c)
	return c
}

// complete applies the defaults that depend on other flags or on the environment, and checks the result.
// isSet reports whether the command line has a flag.
func (o *runOptions) complete(isSet func(flag string) bool) error {
	switch {
	case isSet("hosts") && isSet("hostfile"):
		return cli.Usagef("--hosts cannot be combined with --hostfile")
	case isSet("ssh") && o.layout == nil:
		return cli.Usagef("--ssh needs --hosts or --hostfile")
	case strings.TrimSpace(o.ssh) == "":
		return cli.Usagef(`--ssh: want a command, such as "ssh -p 2222"`)
	}

	if o.perHost > 0 {
		o.setSlots(o.perHost)
	}
	slots := o.layout.Slots()
	if o.layout != nil && !isSet("np") {
		o.ranks = max(slots-max(o.spares, 0), 1)
	}
	if !isSet("spares") {
		if err := o.readSparesVariable(); err != nil {
			return err
		}
	}
	if err := o.validate(); err != nil {
		return err
	}

	needed := o.highestRank() + 1
	switch {
	case o.layout == nil:
		o.setSlots(needed)
	case slots < needed && o.perHost > 0:
		return cli.Usagef("the job needs %d slots, but --nproc-per-node %d gives it %d; raise that, or add --hosts",
			needed, o.perHost, slots)
	case slots < needed:
		return cli.Usagef("the job needs %d slots, but the hosts have %d; give a host more with HOST:N or slots=N", needed, slots)
	}
	o.layout = o.layout.Prefix(needed)
	return nil
}

// readSparesVariable applies RINGO_SPARES, which counts the spares among the launched processes.
func (o *runOptions) readSparesVariable() error {
	text := env.Get("RINGO_SPARES")
	if text == "" {
		return nil
	}
	spares, err := strconv.Atoi(text)
	if err != nil || spares < 0 || spares >= o.ranks {
		return cli.Usagef("RINGO_SPARES=%q: want 0 or more, and fewer than the %d processes (-np)", text, o.ranks)
	}

	o.spares = spares
	o.ranks -= spares
	return nil
}

// processes returns the number of processes at the start.
func (o *runOptions) processes() int { return o.ranks + o.spares }

// highestRank returns the highest launch rank that the job can have.
func (o *runOptions) highestRank() int { return max(o.processes(), o.maxRanks) - 1 }

// toleratesFailures reports whether the job goes on after a failure without a restart.
func (o *runOptions) toleratesFailures() bool { return o.keepGoing || o.spares > 0 }

func (o *runOptions) validate() error {
	switch {
	case o.ranks < 1 || o.ranks > ranks.Max:
		return cli.Usagef("-np %d: want 1 to %d ranks", o.ranks, ranks.Max)
	case o.spares < 0 || o.spares > ranks.Max-o.ranks:
		return cli.Usagef("--spares %d: want 0 to %d with -np %d", o.spares, ranks.Max-o.ranks, o.ranks)
	case o.maxRanks != 0 && o.spares > 0:
		return cli.Usagef("--max-np cannot be combined with spares, which hold the group at its initial size")
	case o.maxRanks != 0 && (o.maxRanks < o.ranks || o.maxRanks > ranks.Max):
		return cli.Usagef("--max-np %d: want %d (-np) to %d ranks", o.maxRanks, o.ranks, ranks.Max)
	case o.restarts < 0:
		return cli.Usagef("--restarts %d: want 0 or more", o.restarts)
	case o.grace < 0:
		return cli.Usagef("--grace %v: want a non-negative duration, such as 30s", o.grace)
	}
	return nil
}

// Conventional shell exit statuses.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
	exitInterrupted   = 128 + int(syscall.SIGINT)
)

// suggestProgram returns advice to append to the error for a program that cannot be run, or "".
func suggestProgram(name string) string {
	if strings.HasSuffix(name, ".go") {
		return "; compile it with go build, and pass the executable"
	}
	if strings.HasSuffix(name, ".py") {
		return "; name the interpreter, as in: python3 " + name
	}
	if _, err := exec.LookPath("./" + name); err == nil {
		return "; pass ./" + name + " for the file in this directory"
	}
	return ""
}

// run launches program. It returns the exit status, and whether that is because ringo itself got SIGINT.
func (o *runOptions) run(program []string) (status int, interrupted bool) {
	needsLocalFile := slices.ContainsFunc(o.layout, remote.Entry.IsLocal) || remote.IsCopied(program[0])
	if _, err := exec.LookPath(program[0]); err != nil && needsLocalFile {
		fmt.Fprintf(os.Stderr, "ringo: %v%s\n", err, suggestProgram(program[0]))
		if errors.Is(err, fs.ErrPermission) {
			return exitNotExecutable, false
		}
		return exitNotFound, false
	}

	cluster, err := o.openCluster(program[0])
	if err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") { // one for each host
			fmt.Fprintf(os.Stderr, "ringo: %s\n", line)
		}
		return cli.StatusOf(err), false
	}
	defer cluster.close()
	watchdog, err := cluster.startWatchdog()
	if err != nil {
		return cli.Finish("ringo", err), false
	}
	defer watchdog.Close()

	reporter := runReporter{runOptions: o}
	rankCommand := func(rank int) (*exec.Cmd, error) {
		cmd := exec.Command(program[0], program[1:]...)
		cmd.Env = cluster.environment(rank)
		if rank == 0 && !term.IsTerminal(int(os.Stdin.Fd())) {
			cmd.Stdin = os.Stdin
		}
		cmd.Stdout, cmd.Stderr = reporter.output(rank)
		return cmd, nil
	}

	status = reporter.supervise(&ranks.Supervisor{
		Ranks:        o.processes(),
		Spares:       o.spares,
		MaxRanks:     o.maxRanks,
		Restarts:     o.restarts,
		KeepGoing:    o.toleratesFailures(),
		Reporting:    ranks.OptionalReporting,
		FailureGrace: o.grace,
		SignalGrace:  o.grace,
		Watchdog:     watchdog,
		Command:      rankCommand,
		Remote:       cluster.remote(),
		OnAdd:        reporter.onAdd,
		OnReaped:     cluster.store.ProcessExited,
		OnExit:       reporter.onExit,
		OnReturn:     reporter.onReturn,
		OnEarlyExit:  reporter.onEarlyExit,
		OnCutOff:     reporter.onCutOff,
		OnStop:       func(message string) { reporter.logf("%s", message) },
	})
	return status, status == exitInterrupted && reporter.rootCause == nil
}

// runReporter labels the output of ranks launched by "ringo run" and reports their failures.
type runReporter struct {
	*runOptions
	printer   ranks.Printer
	restarted int
	failures  []failure // in the order of their occurrence
	rootCause *failure  // set by finish if the job has failed by itself
}

// A failure is the exit of a process that has failed although ringo had not told it to stop.
type failure struct {
	ranks.Outcome
	tolerated bool // the other ranks were left running
}

// supervise runs the job, writes all its output and returns the exit status.
func (r *runReporter) supervise(supervisor *ranks.Supervisor) int {
	signals := ranks.Notify(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
	if r.maxRanks > 0 {
		signal.Notify(signals, ranks.AddSignal) // even if the shell left it ignored
	}

	status := cli.Failed
	outcomes, err := supervisor.Run(context.Background(), signals)
	switch {
	case err != nil:
		r.logf("%v", err)
	case supervisor.EarlyExit() != nil:
		r.reportEarlyExit(supervisor.EarlyExit(), outcomes)
	default:
		status = r.finish(outcomes, supervisor.Completed())
	}

	suspended := slices.IndexFunc(outcomes, func(o ranks.Outcome) bool { return o.Suspended() })
	if status == cli.OK && suspended >= 0 {
		status = outcomes[suspended].Status
	}

	complete := r.flush(supervisor, signals)
	if !complete && status == cli.OK {
		status = cli.Failed
	}
	return status
}

// flush waits until all output is written and reports whether it was. If not, it says so.
func (r *runReporter) flush(supervisor *ranks.Supervisor, signals <-chan os.Signal) (complete bool) {
	err := supervisor.Flush(&r.printer, signals)
	if err == nil {
		return true
	}

	// r.printer may be stuck in a write, and the message would wait behind it. A direct write could
	// block forever if standard error has the same reader. So the message gets a Printer of its own,
	// for which Flush again waits only a limited time after a signal.
	var errorPrinter ranks.Printer
	errorPrinter.Print(os.Stderr, fmt.Appendf(nil, "ringo: output is incomplete: %v\n", err))
	_ = supervisor.Flush(&errorPrinter, signals) // there is nowhere left to report an error
	return false
}

// singleRank reports whether the job can never have more than one rank.
func (r *runReporter) singleRank() bool { return r.highestRank() == 0 }

// output returns the writers for a new process of rank.
func (r *runReporter) output(rank int) (stdout, stderr io.Writer) {
	return r.printer.Rank(r.destination(rank, os.Stdout), r.destination(rank, os.Stderr))
}

// destination returns to with the line prefix for rank, which is colored on a terminal.
func (r *runReporter) destination(rank int, to *os.File) ranks.Destination {
	d := ranks.Destination{To: to, IsTerminal: term.IsTerminal(int(to.Fd()))}
	if !r.label {
		return d
	}

	width := len(strconv.Itoa(r.highestRank()))
	label := fmt.Sprintf("[rank %*d]", width, rank)

	useColor := d.IsTerminal && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb"
	if useColor {
		colors := []int{36, 33, 32, 35, 34, 96, 93, 92, 95, 94} // ANSI colors except red
		label = fmt.Sprintf("\x1b[%dm%s\x1b[0m", colors[rank%len(colors)], label)
	}
	d.Label = label + " "
	return d
}

func (r *runReporter) onCutOff(o ranks.Outcome) {
	r.logf("%s has exited, but its children have not closed its output in time (--grace, or 2s before a restart); "+
		"anything that they have yet to write is lost", describeProcess(o))
}

func (r *runReporter) onAdd(rank int, err error) {
	if err != nil {
		r.logf("cannot add rank %d: %v", rank, err)
		return
	}
	r.logf("added rank %d", rank)
}

func (r *runReporter) onReturn(rank int, err error) {
	if err != nil {
		r.logf("cannot restart rank %d: %v", rank, err)
		return
	}
	r.logf("no member is left, so rank %d starts again with the others", rank)
}

func (r *runReporter) onEarlyExit(e ranks.EarlyExit) {
	r.logf("%s, but rank %d is waiting for it; stopping the job in %v unless that wait ends",
		describeExit(e.Outcome), e.NeededBy, r.grace)
}

// onExit reports and records a failure, unless the supervisor had told the process to stop or the job
// did not use it. It always returns true, since false would make the supervisor kill the other ranks.
func (r *runReporter) onExit(o ranks.Outcome, restarting bool) bool {
	if !o.Failed() || o.Stopped || o.Unused {
		return true
	}
	if o.Part.Refused {
		r.logf("%s: it has reported that a restart would not help; any other ranks continue without it", describeExit(o))
		return true
	}

	// Once an earlier failure has ended the job, the rest are left to the summary in finish.
	jobAlreadyFailed := slices.ContainsFunc(r.failures, func(f failure) bool { return !f.tolerated })
	if !jobAlreadyFailed {
		r.reportFailure(o, restarting)
	}

	r.failures = append(r.failures, failure{Outcome: o, tolerated: restarting || r.toleratesFailures()})
	return true
}

// reportFailure prints the failure o and what happens next.
func (r *runReporter) reportFailure(o ranks.Outcome, restarting bool) {
	var consequence string
	switch {
	case restarting:
		r.restarted++
		consequence = fmt.Sprintf("; restarting (%d of %d)", r.restarted, r.restarts)
	case r.singleRank(): // no other rank is affected
	case r.toleratesFailures():
		consequence = "; the other ranks keep running"
	default:
		consequence = fmt.Sprintf("; waiting %v for the other ranks to exit", r.grace)
	}
	r.logf("%s after %v%s", describeExit(o), o.Elapsed.Round(10*time.Millisecond), consequence)

	if o.RestartErr != nil {
		r.logf("cannot restart rank %d: %v", o.Rank, o.RestartErr)
	}
	if o.Lost != nil && !r.toleratesFailures() && !r.singleRank() {
		r.logf("a job survives the loss of a host only with --spares or --keep-going")
	}
}

// findRootCause returns the failure that explains the given final outcomes, or nil if there is none.
func (r *runReporter) findRootCause(outcomes []ranks.Outcome) *failure {
	var cause *failure
	for _, f := range r.failures {
		replaced := outcomes[f.Rank].PID != f.PID
		if !replaced && (cause == nil || f.supersedes(cause)) {
			cause = &f
		}
	}
	return cause
}

// supersedes reports whether f is a better root cause than the earlier failure.
func (f *failure) supersedes(earlier *failure) bool {
	// The job has recovered from a failure if it has formed another group since.
	generation := f.Part.Group.Generation
	earlierGeneration := earlier.Part.Group.Generation
	if earlier.tolerated && generation != earlierGeneration {
		return generation > earlierGeneration
	}

	earlierExited := earlier.Signal == 0 && earlier.Lost == nil
	return f.isExternal() && earlierExited
}

// isExternal reports whether f is SIGKILL or the loss of a host. Unlike an exit status, these cannot result from what
// another rank has done.
func (f *failure) isExternal() bool { return f.Signal == syscall.SIGKILL || f.Lost != nil }

// stragglerBehind returns the process that has made failed time out, or nil if it has reported none. The library has
// already followed the waits to their end.
func stragglerBehind(failed *ranks.Outcome, outcomes []ranks.Outcome) *ranks.Outcome {
	rank := failed.Part.Awaited
	if rank == nil || *rank < 0 || *rank >= len(outcomes) {
		return nil
	}
	return &outcomes[*rank]
}

func describeProcess(o ranks.Outcome) string {
	host := fmt.Sprintf("pid %d", o.PID)
	if o.Host != "" {
		host = o.Host + ", " + host
	}
	return ranklist.Process{LaunchRank: o.Rank, Host: host}.String()
}

func describeExit(o ranks.Outcome) string { return describeProcess(o) + " " + o.Describe() }

// finish returns the exit status. If the job has a root cause and did not survive it, finish prints
// a summary of the failures that ends with that cause. completed is [ranks.Supervisor.Completed].
func (r *runReporter) finish(outcomes []ranks.Outcome, completed bool) int {
	if completed {
		return cli.OK
	}

	r.rootCause = r.findRootCause(outcomes)
	if r.rootCause == nil {
		return r.statusWithoutRootCause(outcomes)
	}

	early := ranks.EarlyExitBehind(&r.rootCause.Outcome, outcomes)
	switch {
	case r.singleRank(): // onExit has said it all
	case early != nil && !r.rootCause.isExternal():
		r.reportEarlyExit(early, outcomes)
	default:
		r.reportRootCause(outcomes)
	}
	return r.rootCause.ExitCode()
}

// statusWithoutRootCause returns the exit status of a job that has no complete group, although no rank has
// failed by itself. It was stopped by a signal, for example, or does not use the library.
func (r *runReporter) statusWithoutRootCause(outcomes []ranks.Outcome) int {
	for _, o := range outcomes {
		if o.Failed() && !o.Part.Refused {
			return o.ExitCode()
		}
	}

	// The others may have exited with 0 because they have left the job to this rank.
	for _, o := range outcomes {
		if o.Part.Refused {
			r.logf("the job has not finished: rank %d could not take part in it, and no other rank is left", o.Rank)
			return cli.Failed
		}
	}
	return cli.OK
}

// reportRootCause prints the summary of the failures. If r.rootCause is the result of a timeout, it ends
// with the process that was late instead.
func (r *runReporter) reportRootCause(outcomes []ranks.Outcome) {
	culprit := &r.rootCause.Outcome
	text := describeExit(*culprit)

	exitedByItself := culprit.Signal == 0 && culprit.Lost == nil
	if late := stragglerBehind(culprit, outcomes); late != nil && exitedByItself {
		text = fmt.Sprintf("%s kept rank %d waiting until it timed out", describeProcess(*late), culprit.Rank)
		culprit = late
		r.reportFailures(outcomes, -1)
	} else {
		r.reportFailures(outcomes, culprit.Rank)
	}

	r.logRootCause(text, outcomes[culprit.Rank].LastOutput)
}

// reportEarlyExit prints the summary of a job that has failed because of e.
func (r *runReporter) reportEarlyExit(e *ranks.EarlyExit, outcomes []ranks.Outcome) {
	r.reportFailures(outcomes, -1)
	r.logRootCause(fmt.Sprintf("%s while rank %d still needed it", describeExit(e.Outcome), e.NeededBy), outcomes[e.Rank].LastOutput)
}

// logRootCause prints the last line of a summary, followed by the last output of the process that it names.
func (r *runReporter) logRootCause(text string, lastOutput []string) {
	if len(lastOutput) > 0 {
		text += "; last output:\n  " + strings.Join(lastOutput, "\n  ")
	}
	r.logf("root cause: %s", text)
}

// reportFailures reports the failures of all ranks but except, grouped by exit reason.
func (r *runReporter) reportFailures(outcomes []ranks.Outcome, except int) {
	var reasons []string // in order of appearance
	ranksByReason := map[string][]int{}
	for _, o := range outcomes {
		if !o.Failed() || o.Rank == except {
			continue
		}
		reason := o.Describe()
		if o.Stopped {
			reason = "did not exit and had to be terminated"
		}
		if ranksByReason[reason] == nil {
			reasons = append(reasons, reason)
		}
		ranksByReason[reason] = append(ranksByReason[reason], o.Rank)
	}

	for _, reason := range reasons {
		affected := ranksByReason[reason]
		if rest, isPassive := strings.CutPrefix(reason, "was "); isPassive && len(affected) > 1 {
			reason = "were " + rest
		}
		r.logf("%s %s", ranklist.Phrase(affected), reason)
	}
}

func (r *runReporter) logf(format string, args ...any) {
	r.printer.Print(os.Stderr, fmt.Appendf(nil, "ringo: "+format+"\n", args...))
}
