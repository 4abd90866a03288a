package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const statusHelp = `Show what the ranks of a job are doing, and why it is slow or stuck.

On a host of the job, no argument is needed: the command takes the store and the
token from the environment of one of your ranks. Elsewhere, set the job's
RINGO_STORE and RINGO_JOB, and RINGO_TOKEN or RINGO_TOKEN_FILE if it has one.

With PATH, it reads a file or directory of flight-recorder dumps or traces,
and reports on the latest run in them.

The exit status is 1 if it finds a fault. The faults are explained in
docs/guides/troubleshooting.md, in Ringo's archive or source.`

const (
	watchInterval = 2 * time.Second
	// defaultQueryTimeout is the time for the ranks to respond.
	defaultQueryTimeout = 1500 * time.Millisecond
	// storeTimeout is the time that a query allows for the store, in addition to --timeout.
	storeTimeout = 3 * time.Second
)

// statusOptions holds the flags of "ringo status".
type statusOptions struct {
	pid            int
	timeout        time.Duration
	watch, json    bool
	dump, perfetto string

	drawn bool // --watch has drawn a report on the terminal
}

func statusCommand() *cobra.Command {
	o := statusOptions{timeout: defaultQueryTimeout}
	c := &cobra.Command{
		Use:         "status [PATH] [flags]",
		Short:       "diagnose a running or failed job",
		Long:        statusHelp,
		Example:     "ringo status --watch\nringo status ~/.cache/ringo/dumps/run-17 --perfetto trace.json",
		Annotations: map[string]string{cli.InputSuffix: observe.Extension},
		RunE:        func(_ *cobra.Command, paths []string) error { return o.run(paths) },
	}

	f := &cli.Flags{Command: c, Group: "Flags"}
	f.Add("", "pid", "PID", "", "query the job of this rank process", cli.Into(&o.pid, cli.Int), cli.NoCompletion)
	f.Add("", "timeout", "TIME", o.timeout.String(), "time for the ranks to respond", cli.Into(&o.timeout, cli.Duration), cli.NoCompletion)
	f.Add("", "watch", "", "", "refresh every 2 s until the job ends", cli.Into(&o.watch, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "json", "", "", "print each report as one line of JSON", cli.Into(&o.json, strconv.ParseBool), cli.NoCompletion)
	f.AddOutput("", "dump", "save the flight records of all ranks", &o.dump, cli.Files)
	f.AddOutput("", "perfetto", "export the trace of all ranks for ui.perfetto.dev", &o.perfetto, cli.Files)
	return c
}

func (o *statusOptions) run(paths []string) error {
	switch {
	case o.timeout <= 0:
		return cli.Usagef("--timeout must be positive")
	case len(paths) == 0:
		return o.queryJob()
	case o.watch || o.pid != 0:
		return cli.Usagef("--watch and --pid apply only to a running job; omit %s", paths[0])
	}

	report, err := diagnose.Load(paths...)
	if err != nil {
		return cli.Usagef("%v", err)
	}
	return o.print(report)
}

// queryJob prints the report of a running job, once or, with --watch, until the job ends.
func (o *statusOptions) queryJob() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	l, err := findJob(o.pid)
	if err != nil {
		return cli.Usagef("%v", err)
	}

	store, err := connectToJob(ctx, l)
	if err != nil {
		return err
	}
	defer store.Close()

	for first := true; ; first = false {
		err := o.query(ctx, store)
		jobGone := errors.Is(err, rendezvous.ErrLost) || errors.Is(err, errNoGroups)
		switch {
		case !o.watch:
			return err
		case ctx.Err() != nil:
			return nil
		case jobGone && !first: // on the first query, it may never have run
			fmt.Fprintln(os.Stderr, "The job has ended.")
			return nil
		case err != nil:
			return err
		}
		sleep.For(ctx, watchInterval)
	}
}

// connectToJob opens the job's store as a client, and adds advice to the common errors.
func connectToJob(ctx context.Context, l launcher.Launch) (rendezvous.Store, error) {
	const timeout = 10 * time.Second // Open reports a wrong token or job only after 5 s
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// This process is not a rank, and must never start the store.
	l.Rank = -1
	l.Serve = false
	store, err := rdzv.Open(ctx, l, nil)

	var other *rdzv.InUseError
	switch {
	case err == nil:
		return store, nil
	case errors.As(err, &other):
		return nil, fmt.Errorf("the store serves another job; to query that one, set RINGO_JOB=%q", other.Job)
	case errors.Is(err, rdzv.ErrNeedsJob):
		return nil, errors.New("jobs share this store; set RINGO_JOB to the ID of the one to query")
	case errors.Is(err, context.DeadlineExceeded):
		return nil, fmt.Errorf("%w\nIf the job is running with these settings, the process that serves its store "+
			"(usually rank 0) is frozen, is unreachable or has not called Join", err)
	default:
		return nil, err
	}
}

var errNoGroups = errors.New("the store has no groups of this job; check RINGO_JOB, or wait until the ranks call Join")

func (o *statusOptions) query(ctx context.Context, store rendezvous.Store) error {
	report, err := queryStore(ctx, store, o.timeout)
	if err != nil {
		return err
	}
	return o.print(report)
}

// queryStore returns the report of the job that uses store. timeout is the time for its ranks to respond.
//
// The query goes through the store because every rank can already reach it, and it already authenticates its
// clients. With a status port on each rank, as in NCCL's RAS, users would need a way to find these ports, and
// firewall rules for them.
func queryStore(ctx context.Context, store rendezvous.Store, timeout time.Duration) (*diagnose.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout+storeTimeout)
	defer cancel()

	report, err := diagnose.Query(ctx, store, timeout)
	switch {
	case err != nil:
		return nil, fmt.Errorf("query the job: %w", err)
	case len(report.Groups) == 0:
		return nil, errNoGroups
	}
	return report, nil
}

// print prints r and writes the requested files. Except with --watch, a fault results in an error.
func (o *statusOptions) print(r *diagnose.Report) error {
	var files cli.OutputFiles
	defer files.Close()
	files.Add(o.dump, func(w io.Writer) error { return observe.Write(w, r.Records...) })
	files.Add(o.perfetto, func(w io.Writer) error { return observe.WritePerfetto(w, r.Records) })
	if err := files.Err(); err != nil {
		return err
	}

	printErr := o.printReport(r)
	filesErr := files.Finish()
	if err := errors.Join(printErr, filesErr); err != nil {
		return err
	}

	if !r.Healthy() && !o.watch {
		return cli.Status(cli.Failed)
	}
	return nil
}

func (o *statusOptions) printReport(r *diagnose.Report) error {
	switch {
	case o.json:
		return json.NewEncoder(os.Stdout).Encode(r)
	case o.watch:
		return o.printWatched(fmt.Sprintf("--- %s\n%v", time.Now().Format(time.TimeOnly), r))
	default:
		return cli.WriteErr(fmt.Print(r))
	}
}

// findJob returns the settings of process pid if it is not 0, else those of the user's only job on this
// host. Either of RINGO_STORE and RINGO_JOB narrows the search. The environment itself describes the
// job if both are set, or if RINGO_STORE matches no local job.
func findJob(pid int) (launcher.Launch, error) {
	if pid != 0 {
		l, _, err := launcher.OfProcess(pid)
		if err == nil && l.Store == "" {
			err = fmt.Errorf("process %d is not a rank; pass the PID of a rank, not of its launcher", pid)
		}
		if err != nil {
			return launcher.Launch{}, err
		}
		return localJob{Launch: l, pid: pid}.withUserKey()
	}

	store := env.Get("RINGO_STORE")
	job := env.Get("RINGO_JOB")
	jobs, skipped := localJobs(store, job)
	useEnvironment := store != "" && (job != "" || len(jobs) == 0)
	switch {
	case useEnvironment:
		return launcher.StoreFromEnv(env.Get, 0, 1) // as rank 0 of 1; connectToJob removes the rank
	case len(jobs) == 1:
		return jobs[0].withUserKey()
	case len(jobs) == 0:
		notFound := errors.New("found no job of yours on this host; " +
			"check RINGO_STORE, RINGO_JOB and RINGO_TOKEN, or pass a directory of dumps")
		return launcher.Launch{}, errors.Join(notFound, skipped)
	}

	var choices []string
	for _, j := range jobs {
		choices = append(choices, fmt.Sprintf("--pid %d (%s)", j.pid, j.describe()))
	}
	return launcher.Launch{}, fmt.Errorf("you have several jobs on this host; choose one with %s", strings.Join(choices, " or "))
}

// A localJob holds the settings of one of a job's ranks.
type localJob struct {
	launcher.Launch
	pid int
}

// describe returns the job's program, and its ID or else its store.
func (j localJob) describe() string {
	id := cmp.Or(j.Job, launcher.Redact(j.Store))
	program, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", j.pid))
	if err != nil { // the process has exited
		return id
	}
	return fmt.Sprintf("%q, %s", filepath.Base(program), id)
}

// withUserKey returns the settings of j with the rank's user key as the token, if the job uses that.
func (j localJob) withUserKey() (launcher.Launch, error) {
	var err error
	if j.NeedsUserKey() {
		j.Token, err = launcher.UserKeyOf(j.pid)
	}
	return j.Launch, err
}

// localJobs returns the user's jobs with the given store and ID, either of which may be empty. skipped
// describes a process with unusable settings, if there is one.
func localJobs(store, job string) (jobs []localJob, skipped error) {
	for _, pid := range ownProcesses() {
		l, _, err := launcher.OfProcess(pid)
		if errors.Is(err, launcher.ErrNoEnvironment) {
			continue
		}
		if err != nil {
			skipped = fmt.Errorf("skipped process %d: %w", pid, err)
			continue
		}

		isRank := l.Store != ""
		matches := (store == "" || l.Store == store) && (job == "" || l.Job == job)
		listed := slices.ContainsFunc(jobs, func(j localJob) bool { return j.Store == l.Store && j.Job == l.Job })
		if isRank && matches && !listed {
			jobs = append(jobs, localJob{Launch: l, pid: pid})
		}
	}
	return jobs, skipped
}

// ownProcesses returns the PIDs of the user's processes, or nil without /proc. It checks the real user ID
// too, because anyone can choose the environment of a set-user-ID program.
func ownProcesses() (pids []int) {
	// The Uid line of /proc/PID/status starts with the real and the effective user ID.
	owner := fmt.Sprintf("\nUid:\t%d\t%[1]d\t", os.Getuid())
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		status, _ := os.ReadFile("/proc/" + e.Name() + "/status") // the process may have exited
		if strings.Contains(string(status), owner) {
			pids = append(pids, pid)
		}
	}
	return pids
}
