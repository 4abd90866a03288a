package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
)

// workerVariable is set in a worker. The underscore keeps it apart from the library's settings.
const workerVariable = "_RINGO_DOCTOR_WORKER"

// A task is what a worker reads from its standard input, which stays open as long as the supervisor lives.
type task struct {
	Launch launcher.Launch
	Path   int // index in dataPaths, or listOnly
	Plan   plan
	Rank   Rank // the observations so far, which the worker continues
}

// listOnly is the Path of a task that only lists the GPUs.
const listOnly = -1

// A status is what a worker prints whenever it has made progress, after statusMarker. Drivers and the Go runtime
// print to the same pipe.
type status struct {
	Rank Rank
	Done float64 // see Position
}

const statusMarker = "ringo-doctor-status "

// maxOutput limits the bytes of a failed worker's output in a report.
const maxOutput = 32 << 10

// CountGPUs returns the number of GPUs to check. If the driver fails, it returns 0 and leaves the diagnosis to
// the ranks.
func CountGPUs(ctx context.Context, c Config) int {
	p := &probe{Config: c}
	p.inspectGPUs(ctx)
	return len(p.snapshot().GPUs)
}

// inspectGPUs lists the GPUs in a worker, because even loading the driver may crash or hang.
func (p *probe) inspectGPUs(ctx context.Context) {
	if p.OpenGPU == nil {
		return
	}

	defer p.announceStep(stepDriver)()
	if output, err := p.runWorker(ctx, listOnly, plan{}); err != nil {
		p.record(stepDriver, errors.New(describeExit(err, output)))
	}
}

// runWorker runs a task in a new process and takes over its observations. It returns what else the process has
// printed, and the result of child.run.
func (p *probe) runWorker(ctx context.Context, index int, plan plan) (string, error) {
	cmd, err := p.workerCommand(task{Launch: p.launch, Path: index, Plan: plan, Rank: p.snapshot()})
	if err != nil {
		return "", fmt.Errorf("start a worker: %w", err)
	}

	var output strings.Builder
	worker := child{
		cmd:         cmd,
		idleTimeout: p.Timeout + grace, // the library's own timeout comes first, since it names the peer
		quit:        syscall.SIGQUIT,   // prints the stacks
	}
	worker.onLine = func(line string) bool {
		text, encoded, _ := strings.Cut(line, statusMarker)
		if text != "" && output.Len()+len(text) < maxOutput {
			fmt.Fprintln(&output, text)
		}

		var s status
		if json.Unmarshal([]byte(encoded), &s) != nil {
			return false
		}
		p.update(func(k *Rank) { *k = s.Rank })
		p.showProgress(index, s.Done)
		return true
	}

	err = worker.run(ctx)
	return output.String(), err
}

func (p *probe) workerCommand(t task) (*exec.Cmd, error) {
	self, err := ranks.Executable()
	if err != nil {
		return nil, err
	}

	// To the launcher, the workers are not members of the job, and all of them take part.
	cmd := exec.Command(self, p.Args...)
	cmd.Env = append(os.Environ(), workerVariable+"=1", "RINGO_NOTIFY_FILE=", "RINGO_SPARES=")
	if t.Plan.Transports != "" {
		cmd.Env = append(cmd.Env, "RINGO_TRANSPORT="+t.Plan.Transports)
	}

	encoded, err := json.Marshal(t)
	if err != nil {
		return nil, err
	}
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	go func() { _, _ = input.Write(encoded) }() // fails only if the worker has exited
	return cmd, nil
}

// runPath runs a path in a worker, and records how it has ended unless the worker has done so itself.
func (p *probe) runPath(ctx context.Context, index int, plan plan) {
	output, err := p.runWorker(ctx, index, plan)
	switch {
	case ctx.Err() != nil:
		p.endPath(stopped, context.Cause(ctx).Error())
	case errors.Is(err, errNoProgress):
		p.endPath(hung, err.Error())
	default: // this has no effect if the worker has recorded its own end
		p.endPath(crashed, describeExit(err, output))
	}

	// One output per rank keeps a large job within the capacity of the store.
	hasOutput := slices.ContainsFunc(p.snapshot().Paths, func(o Outcome) bool { return o.Output != "" })
	p.updatePath(func(o *Outcome) {
		if (o.End == hung || o.End == crashed) && !hasOutput {
			o.Output = output
		}
	})
}

// describeExit returns the line with which the Go runtime has ended a worker, or else its exit status.
func describeExit(err error, output string) string {
	if err == nil {
		return "exit status 0"
	}
	if errors.Is(err, errNoProgress) { // the output names the supervisor's signal
		return err.Error()
	}

	for line := range strings.Lines(output) {
		for _, prefix := range []string{"SIG", "panic: ", "fatal error: "} {
			if strings.HasPrefix(line, prefix) {
				return strings.TrimSpace(line)
			}
		}
	}
	return err.Error()
}
