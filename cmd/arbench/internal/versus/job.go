package versus

import (
	"fmt"
	"time"
)

// Job describes the benchmark that every library runs.
type Job struct {
	Ranks      int
	Transport  string // "shm" or "tcp"
	Collective string // a value of arbench -C
	Type       string // "float32" or "bfloat16"
	Sizes      []int  // full array sizes in bytes
	// Iterations and WarmUp are upper limits per size; see bench.Config.Budget.
	Iterations, WarmUp int
	Budget             time.Duration
	// Throughput omits the barrier before each iteration.
	Throughput bool
	// Rewrite corresponds to bench.Config.Rewrite.
	Rewrite bool
}

// String describes j for report headings.
func (j Job) String() string {
	s := fmt.Sprintf("%s %s, in place, %s",
		j.Collective, j.Type, map[string]string{"shm": "shared memory", "tcp": "TCP over loopback"}[j.Transport])
	if j.Throughput {
		s += ", no barrier between iterations"
	} else {
		s += ", barrier before each iteration"
	}
	if j.Rewrite {
		s += ", input rewritten and result read in each iteration"
	}
	return s
}

// Command runs a Job with one configuration of one library.
type Command struct {
	Library, Config string
	Args            []string
	Env             []string
	// Missing, if not empty, explains why the command cannot run and how to install it.
	Missing string
	Format  Format
	// Rows is the expected number of rows, or 0 if unknown. A command that prints them all counts
	// as successful regardless of its exit status.
	Rows int
}

// Format is the output format of a Command.
type Format int

// The formats.
const (
	Protocol  Format = iota // CSV as defined in bench/peers/protocol.h
	Arbench                 // arbench's JSON
	NCCLTests               // the table of nccl-tests
)

func (c Command) String() string { return c.Library + " " + c.Config }

// Config configures [Run].
type Config struct {
	Jobs   []Job // must differ only in Ranks
	Rounds int
	Limit  time.Duration // timeout per command
	// Commands returns the commands to compare for a job.
	Commands func(Job) []Command
	// Log receives a progress line after each command.
	Log func(line string)
}
