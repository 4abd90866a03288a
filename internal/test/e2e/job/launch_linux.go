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

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// Port is the default rendezvous port. Jobs on different emulated hosts do not conflict.
const Port = 29500

// Job is a set of ranks on emulated hosts, configured through torchrun's environment variables.
type Job struct {
	Plan
	// Name identifies the job in errors.
	Name string
	// Hosts holds the host of each rank.
	Hosts []*testhosts.Host
	// ID, if not empty, is passed as TORCHELASTIC_RUN_ID.
	ID string
	// Master and Port are passed as MASTER_ADDR and MASTER_PORT. They default to the last address
	// of rank 0's host and to the constant Port.
	Master string
	Port   int
	// Env adds to or overrides the ranks' environment.
	Env []string
	// NoLauncherEnv omits the torchrun variables, for a Wrapper that is itself a launcher.
	NoLauncherEnv bool
	// Wrapper is a prefix for each rank's command line, such as ["timeout", "30"].
	Wrapper []string
	// Ranks holds the most recently started process of each rank.
	Ranks []*Rank
}

// A Rank is one process of a Job.
type Rank struct {
	*testhosts.Process
	Number int
	Host   *testhosts.Host
}

// New returns a job with one rank per element of hosts. It does not start them.
func New(name string, p Plan, hosts ...*testhosts.Host) *Job {
	return &Job{Name: name, Plan: p, Hosts: hosts, Ranks: make([]*Rank, len(hosts))}
}

// Start starts the given ranks, or all ranks if none are given.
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

// StartWithPlan starts rank r with p instead of the job's Plan.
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

// environment returns the environment of rank r. It inherits only PATH and HOME, so that variables
// set by this process's launcher do not leak.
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

// Except returns all ranks except the given ones.
func (j *Job) Except(ranks ...int) (others []*Rank) {
	for _, r := range j.Ranks {
		if !slices.Contains(ranks, r.Number) {
			others = append(others, r)
		}
	}
	return others
}

// Stop asks the ranks to exit together after their next step.
func (j *Job) Stop() {
	for _, r := range j.Ranks {
		r.Signal(syscall.SIGTERM)
	}
}

// WaitFor returns the rank's first event of one of the given kinds. It returns an error if the rank
// exits or ctx is done before there is one.
func (r *Rank) WaitFor(ctx context.Context, kinds ...Kind) (Event, error) {
	return r.WaitForFunc(ctx, func(e Event) bool { return slices.Contains(kinds, e.Kind) })
}

// WaitForFunc is like WaitFor but uses a predicate.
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

// Events returns the events that the rank has reported so far.
func (r *Rank) Events() (events []Event) {
	lines, _ := r.Lines()
	for _, line := range lines {
		if e, ok := parse(line); ok {
			events = append(events, e)
		}
	}
	return events
}

// parse decodes an output line. ok is false for other output, such as log messages.
func parse(line string) (e Event, ok bool) {
	return e, strings.HasPrefix(line, `{"event":`) && json.Unmarshal([]byte(line), &e) == nil
}
