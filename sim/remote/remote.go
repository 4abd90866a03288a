// Package remote runs a simulation in another program, for a scheduler that the simulator itself does not link: kube-scheduler.
//
// The program reads a [Request] as JSON from its standard input. It writes a [Line] of JSON for each event, and a last one with the result.
// Keys are the names of the Go fields; times are nanoseconds.
package remote

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// Request is a simulation. What has the name of a field of [sim.Config] is the same.
type Request struct {
	Levels         []placement.Level // of the cluster, as in [sim.New]
	Nodes          []sim.Node
	Jobs           []workload.Arrival // in the order in which the scheduler hears of them
	Changes        []sim.Change       `json:",omitempty"`
	Cost           string             // what the network takes, for [Costs]
	Quantum, Until sim.Time           `json:",omitempty"`
	Seed           uint64             `json:",omitempty"`
	// ExplainID is the number of a job of which every wait is explained; nil: of none.
	ExplainID *int `json:",omitempty"`
	Options   Options
}

// Options are what kube-scheduler has beside its default plug-ins.
type Options struct {
	// Ringsched adds the plug-in that follows placement hints: it tries the domains of all levels in one pass.
	Ringsched bool `json:",omitempty"`
	// Hints is one of [Hints]; "" is the first.
	Hints string `json:",omitempty"`
}

// HintLevels are how far jobs on several GPUs follow their placement hints, each with what stands before it. Without ringsched, a job is
// submitted for one domain of the best level, then of the next, and at last for any nodes.
var HintLevels = []string{
	"none",    // the pods say nothing
	"place",   // a job tries each level once
	"order",   // and its ranks are in the order of the ring
	"wait",    // and it waits for a domain of a better level as long as that pays
	"require", // and never takes a worse one
}

// Message is a part of the answer.
type Message struct {
	// At, What, On and Node are those of a [sim.Event], and Job is the number of its job, or nil.
	At   sim.Time
	Type string    `json:",omitempty"`
	Job  *int      `json:",omitempty"`
	GPUs []sim.GPU `json:",omitempty"`
	Node string    `json:",omitempty"`
	// Reason says why the request's job Why waits. The line has no What.
	Reason string `json:",omitempty"`
	// Result ends the answer. If the simulation has failed, it has what was known until then, and Error says why.
	Result *sim.Result `json:",omitempty"`
	Error  string      `json:",omitempty"`
}

// Run has a program simulate r. observe and explain hear what they would as members of a [sim.Config], and may be nil; of the jobs of
// events they hear only what was submitted. If the simulation fails, there is the result until then beside the error.
func Run(ctx context.Context, program string, r *Request, observe func(sim.Event), explain func(sim.Time, string)) (*sim.Result, error) {
	input, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	p := exec.CommandContext(ctx, program)
	p.Stdin, p.Stderr = bytes.NewReader(input), &stderr
	response, err := p.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := p.Start(); err != nil {
		return nil, err
	}
	result, err := r.readResponse(response, observe, explain)
	_, _ = io.Copy(io.Discard, response) // so that it can end
	if exitErr := p.Wait(); errors.Is(err, errTruncated) {
		err = fmt.Errorf("%s: %w", program, errors.Join(context.Cause(ctx), exitErr, err, errors.New(strings.TrimSpace(stderr.String()))))
	}
	return result, err
}

// errTruncated means that the program has ended before its answer.
var errTruncated = errors.New("its answer has no end")

// readResponse reads an answer.
func (r *Request) readResponse(response io.Reader, observe func(sim.Event), explain func(sim.Time, string)) (*sim.Result, error) {
	jobs := map[int]*sim.JobState{}
	for _, j := range r.Jobs {
		jobs[j.ID] = &sim.JobState{Job: j.Job}
	}
	for lines := json.NewDecoder(response); ; {
		var l Message
		if err := lines.Decode(&l); err != nil {
			return nil, fmt.Errorf("%w: %w", errTruncated, err)
		}
		switch {
		case l.Error != "":
			return l.Result, errors.New(l.Error)
		case l.Result != nil:
			return l.Result, nil
		case l.Reason != "" && explain != nil:
			explain(l.At, l.Reason)
		case l.Type != "" && observe != nil:
			e := sim.Event{At: l.At, Type: l.Type, GPUs: l.GPUs, Node: l.Node}
			if l.Job != nil {
				e.Job = jobs[*l.Job]
			}
			observe(e)
		}
	}
}
