package job

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/testhosts"
)

// Port is where the ranks meet if nothing else is said. Each host has ports of its own.
const Port = 29500

// Job is some ranks and where they run. They find each other as torchrun's processes do.
type Job struct {
	Plan
	// Name tells the job's processes apart from those of others in errors.
	Name string
	// Hosts are where the ranks run.
	Hosts []*testhosts.Host
	// ID is what the launcher calls the job; empty: it does not say.
	ID string
	// Master is the address of rank 0's host (default: the last of its addresses), Port the one that the job uses
	// there (default Port).
	Master string
	Port   int
	// Env is added to the ranks' environment, and wins.
	Env []string
	// NoLauncherEnv leaves out what torchrun says: the Wrapper is a launcher.
	NoLauncherEnv bool
	// Wrapper is the command that starts a rank's program, as in ["timeout", "30"].
	Wrapper []string
	// Ranks are the processes that were started last.
	Ranks []*Rank
}

// Rank is a process of a Job.
type Rank struct {
	*testhosts.Process
	// Number is which rank it is, Host where it runs.
	Number int
	Host   *testhosts.Host
}

// New returns a job with a rank for each of the hosts. None is started.
func New(name string, p Plan, hosts ...*testhosts.Host) *Job {
	return &Job{Name: name, Plan: p, Hosts: hosts, Ranks: make([]*Rank, len(hosts))}
}

// Start starts the ranks, or all if none is named.
func (j *Job) Start(ranks ...int) error {
	if len(ranks) == 0 {
		for r := range j.Hosts {
			ranks = append(ranks, r)
		}
	}
	for _, r := range ranks {
		if err := j.StartWithPlan(r, j.Plan); err != nil {
			return err
		}
	}
	return nil
}

// StartWithPlan starts a rank that does what p says.
func (j *Job) StartWithPlan(r int, p Plan) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	plan, err := json.Marshal(p)
	if err != nil {
		return err
	}
	command := append(slices.Clone(j.Wrapper), self)
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(j.environment(r), planEnv+"="+string(plan))
	process, err := j.Hosts[r].Launch(fmt.Sprintf("%s rank %d on %s", j.Name, r, j.Hosts[r].Name), cmd)
	if err != nil {
		return err
	}
	j.Ranks[r] = &Rank{Process: process, Number: r, Host: j.Hosts[r]}
	return nil
}

// environment is what a rank knows. What this process's own launcher said is not for it.
func (j *Job) environment(r int) []string {
	env := []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME")}
	if !j.NoLauncherEnv {
		env = append(env, fmt.Sprint("RANK=", r), fmt.Sprint("WORLD_SIZE=", len(j.Hosts)),
			"MASTER_ADDR="+j.master(), fmt.Sprint("MASTER_PORT=", j.port()))
	}
	if j.ID != "" {
		env = append(env, "TORCHELASTIC_RUN_ID="+j.ID)
	}
	return append(env, j.Env...)
}

func (j *Job) master() string {
	if j.Master != "" {
		return j.Master
	}
	a := j.Hosts[0].Addresses
	return a[len(a)-1]
}

func (j *Job) port() int {
	if j.Port != 0 {
		return j.Port
	}
	return Port
}

// Except returns the job's ranks without those given.
func (j *Job) Except(ranks ...int) (others []*Rank) {
	for _, r := range j.Ranks {
		if !slices.Contains(ranks, r.Number) {
			others = append(others, r)
		}
	}
	return others
}

// Stop tells the ranks to end together after their next step.
func (j *Job) Stop() {
	for _, r := range j.Ranks {
		r.Signal(syscall.SIGTERM)
	}
}

// WaitFor waits until the rank has said one of kinds, and returns the event. It fails when the rank ends without.
func (r *Rank) WaitFor(ctx context.Context, kinds ...Kind) (Event, error) {
	return r.WaitForFunc(ctx, func(e Event) bool { return slices.Contains(kinds, e.Kind) })
}

// WaitForFunc is Until for any condition.
func (r *Rank) WaitForFunc(ctx context.Context, match func(Event) bool) (found Event, err error) {
	_, err = r.Process.WaitForLine(ctx, func(line string) bool {
		e, ok := parse(line)
		if ok && match(e) {
			found = e
			return true
		}
		return false
	})
	return found, err
}

// Events returns what the rank has said so far.
func (r *Rank) Events() (events []Event) {
	lines, _ := r.Lines()
	for _, line := range lines {
		if e, ok := parse(line); ok {
			events = append(events, e)
		}
	}
	return events
}

// parse reads a line that may as well come from the library's log.
func parse(line string) (e Event, ok bool) {
	return e, strings.HasPrefix(line, `{"event":`) && json.Unmarshal([]byte(line), &e) == nil
}
