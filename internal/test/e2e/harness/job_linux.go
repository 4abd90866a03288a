package harness

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// Port is the default port of the embedded store. Jobs on different emulated hosts do not conflict.
const Port = 29500

// Token is the secret of jobs that use RingoVariables.
const Token = "3f1c9a7e5b2d8f406c1e9a7b5d3f2c80"

// Credentials returns the environment entries that a store or a tool needs in order to talk to the job
// with the given name, if that uses RingoVariables.
func Credentials(jobName string) []string {
	return []string{"RINGO_JOB=" + jobName, "RINGO_TOKEN=" + Token}
}

// Variables selects the environment variables from which a process learns its rank and finds the store.
type Variables int

const (
	// TorchrunVariables are RANK, WORLD_SIZE, MASTER_ADDR and MASTER_PORT. There is no token, so the ranks
	// use the user key in the home directory that Main provides.
	TorchrunVariables Variables = iota
	// RingoVariables are RINGO_RANK, RINGO_WORLD_SIZE, RINGO_STORE and the job's Credentials.
	RingoVariables
	// NoVariables is for a Wrapper that is itself a launcher. Each Rank is then one launcher process,
	// and has the events of all the workers that it starts.
	NoVariables
)

// A Job is a set of ranks, each a process that runs this binary as a worker. Changes to its fields affect
// the ranks that are started later.
type Job struct {
	// Name identifies the job in errors.
	Name string
	// Plan is passed to the workload as JSON. It must have the workload's plan type, such as Plan.
	Plan any
	// Hosts holds the host of each rank.
	Hosts []*testhosts.Host

	// Variables defaults to TorchrunVariables.
	Variables Variables
	// RunID, if not empty, is passed as TORCHELASTIC_RUN_ID.
	RunID string
	// Master and Port are the address of the embedded store. They default to the last address of
	// rank 0's host and to the constant Port.
	Master string
	Port   int
	// Store, if not empty, is passed as RINGO_STORE and replaces Master and Port.
	Store string
	// Env adds to or overrides the ranks' environment.
	Env []string
	// InheritEnv passes on the environment of this process. By default, only PATH and RINGO_TEST_TIMED are, so
	// that the settings of the user or of this process's launcher do not change the scenario.
	InheritEnv bool

	// Wrapper is a prefix for each rank's command line, such as ["timeout", "30"].
	Wrapper []string
	// Program, if not nil, is a command line that runs instead of the worker.
	Program []string
	// OnStart, if not nil, is called for each process that has been started.
	OnStart func(*Rank)

	// Ranks holds the most recently started process of each rank, or nil.
	Ranks []*Rank
}

// Override makes one process differ from the rest of its job.
type Override struct {
	// Plan, if not nil, replaces the job's.
	Plan any
	// Env is added to the job's.
	Env []string
	// Wrapper follows the job's.
	Wrapper []string
}

// NewJob returns a job with one rank per element of hosts. It does not start them.
func NewJob(name string, plan any, hosts ...*testhosts.Host) *Job {
	return &Job{Name: name, Plan: plan, Hosts: hosts, Ranks: make([]*Rank, len(hosts))}
}

// HostsByIndex returns the hosts of a job whose rank i runs on n.Hosts[indexes[i]].
func HostsByIndex(n *testhosts.Network, indexes []int) []*testhosts.Host {
	var hosts []*testhosts.Host
	for _, index := range indexes {
		hosts = append(hosts, n.Hosts[index])
	}
	return hosts
}

// StartAll starts all ranks.
func (j *Job) StartAll() error {
	for rank := range j.Hosts {
		if err := j.Start(rank); err != nil {
			return err
		}
	}
	return nil
}

// Start starts the given ranks. It does not end their previous processes.
func (j *Job) Start(ranks ...int) error {
	for _, rank := range ranks {
		if err := j.StartWith(rank, Override{}); err != nil {
			return err
		}
	}
	return nil
}

// StartWith starts a rank that differs from the others.
func (j *Job) StartWith(rank int, o Override) error {
	r, err := j.launch(rank, len(j.Hosts), j.Hosts[rank], o)
	if err != nil {
		return err
	}
	j.Ranks[rank] = r
	return nil
}

// StartExtra starts a rank beyond the job's size, which Group.Grow can admit. It is not added to j.Ranks.
func (j *Job) StartExtra(rank int, host *testhosts.Host, o Override) (*Rank, error) {
	return j.launch(rank, rank+1, host, o)
}

func (j *Job) launch(rank, worldSize int, host *testhosts.Host, o Override) (*Rank, error) {
	cmd, err := j.command(rank, worldSize, o)
	if err != nil {
		return nil, err
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	process, err := host.Launch(fmt.Sprintf("%s rank %d on %s", j.Name, rank, host.Name), cmd)
	if err != nil {
		return nil, err
	}

	r := &Rank{Process: process, Number: rank, Host: host, stdin: stdin}
	if j.OnStart != nil {
		j.OnStart(r)
	}
	return r, nil
}

func (j *Job) command(rank, worldSize int, o Override) (*exec.Cmd, error) {
	program := j.Program
	if program == nil {
		self, err := os.Executable()
		if err != nil {
			return nil, err
		}
		program = []string{self}
	}

	plan := j.Plan
	if o.Plan != nil {
		plan = o.Plan
	}
	workerEnv, err := WorkerEnv(plan)
	if err != nil {
		return nil, err
	}

	args := slices.Concat(j.Wrapper, o.Wrapper, program)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = slices.Concat(j.inheritedEnv(), j.launcherEnv(rank, worldSize), j.Env, o.Env, []string{workerEnv})
	return cmd, nil
}

func (j *Job) inheritedEnv() []string {
	env := []string{"PATH=" + os.Getenv("PATH"), "RINGO_TEST_TIMED=" + os.Getenv("RINGO_TEST_TIMED")}
	if j.InheritEnv {
		env = os.Environ()
	}

	// A rank that is killed later must not hide a race, and none should sleep for a second when it exits.
	env = append(env, "GORACE=halt_on_error=1 atexit_sleep_ms=0")
	return append(env, "HOME="+cmp.Or(home, os.Getenv("HOME"))) // a job that runs a Program needs no Main
}

// launcherEnv returns the variables that a launcher would set for a rank.
func (j *Job) launcherEnv(rank, worldSize int) []string {
	var env []string
	switch j.Variables {
	case TorchrunVariables:
		env = []string{
			fmt.Sprint("RANK=", rank),
			fmt.Sprint("WORLD_SIZE=", worldSize),
			"MASTER_ADDR=" + j.master(),
			fmt.Sprint("MASTER_PORT=", cmp.Or(j.Port, Port)),
		}
	case RingoVariables:
		env = append(Credentials(j.Name), fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", worldSize))
	case NoVariables:
	}

	if j.Store != "" || j.Variables == RingoVariables {
		env = append(env, "RINGO_STORE="+j.StoreURL())
	}
	if j.RunID != "" {
		env = append(env, "TORCHELASTIC_RUN_ID="+j.RunID)
	}
	return env
}

func (j *Job) master() string {
	if j.Master != "" {
		return j.Master
	}
	addresses := j.Hosts[0].Addresses
	return addresses[len(addresses)-1]
}

// StoreURL returns the address of the job's store in the format of RINGO_STORE.
func (j *Job) StoreURL() string {
	if j.Store != "" {
		return j.Store
	}
	return fmt.Sprintf("tcp://%s:%d", j.master(), cmp.Or(j.Port, Port))
}

// Except returns all ranks except the given ones.
func (j *Job) Except(ranks ...int) []*Rank {
	var others []*Rank
	for number, r := range j.Ranks {
		if !slices.Contains(ranks, number) {
			others = append(others, r)
		}
	}
	return others
}

// Stop tells the ranks to complete Train together after their next step.
func (j *Job) Stop() {
	for _, r := range j.Ranks {
		r.send(command{Stop: true})
	}
}
