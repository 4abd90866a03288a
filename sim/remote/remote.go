// Package remote runs a simulation in a subprocess. It lets ringsim use kube-scheduler without
// linking Kubernetes, which is a large dependency and whose feature gates are global to a process.
//
// The subprocess reads one JSON [Request] from standard input. It writes one JSON [Message] per
// event to standard output, followed by a message with the result. Keys are Go field names and
// times are in nanoseconds, so both programs must be built from the same version.
package remote

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// Request describes a simulation. Fields named after those of [sim.Config] have the same meaning.
type Request struct {
	Levels         []placement.Level // see [sim.New]
	Nodes          []sim.Node
	Jobs           []workload.Arrival // in arrival order
	Changes        []sim.Change       `json:",omitempty"`
	Cost           string             // see [ParseCostModel]
	Quantum, Until sim.Time           `json:",omitempty"`
	Seed           uint64             `json:",omitempty"`
	// ExplainID, if non-nil, selects the job whose queueing is explained.
	ExplainID *int `json:",omitempty"`
	Options   Options
}

// encodedRequest is the JSON form of a Request.
type encodedRequest struct {
	Request
	// Traffic holds the arguments of [sim.Job.SetTraffic] by job ID. The encoding of a job has only their summary.
	Traffic map[int]*placement.Job `json:",omitempty"`
}

func encodeRequest(r *Request) ([]byte, error) {
	encoded := encodedRequest{Request: *r, Traffic: map[int]*placement.Job{}}
	for _, a := range r.Jobs {
		// Only groups are lost in the encoding. Hint is the only way to read them back from a job.
		description := a.Hint(a.GPUs)
		if len(description.Groups) > 0 {
			encoded.Traffic[a.ID] = description
		}
	}
	return json.Marshal(encoded)
}

func decodeRequest(in io.Reader) (*Request, error) {
	var encoded encodedRequest
	if err := json.NewDecoder(in).Decode(&encoded); err != nil {
		return nil, fmt.Errorf("remote: decode request: %w", err)
	}

	for _, a := range encoded.Jobs {
		if description := encoded.Traffic[a.ID]; description != nil {
			a.SetTraffic(description)
		}
	}
	return &encoded.Request, nil
}

// Options configures kube-scheduler.
type Options struct {
	// Pack selects the stock MostAllocated scoring strategy for GPUs, which bin-packs pods.
	Pack bool `json:",omitempty"`
	// Hints is one of [HintLevels]. The default is "none".
	Hints string `json:",omitempty"`
}

// HintLevels lists how strictly multi-GPU jobs follow their placement hints. Each level includes
// the previous ones. A job is first constrained to one domain of its preferred
// topology level, then resubmitted for each wider level, and finally left unconstrained.
var HintLevels = []string{
	"none",    // ignore hints
	"place",   // try each topology level once
	"wait",    // wait at each topology level for the time given by the hint
	"require", // never fall back to a wider topology level
}

// Validate returns an error if o has an unknown hint level.
func (o Options) Validate() error {
	if o.Hints != "" && !slices.Contains(HintLevels, o.Hints) {
		return fmt.Errorf("unknown hint level %q; available: %s", o.Hints, strings.Join(HintLevels, ", "))
	}
	return nil
}

// Message is one line of the response: an event, an explanation or the final result.
type Message struct {
	// At, Type, Job, GPUs, Node and TimedOut describe a [sim.Event]. Job is an ID, or nil for nodes.
	At       sim.Time
	Type     string    `json:",omitempty"`
	Job      *int      `json:",omitempty"`
	GPUs     []sim.GPU `json:",omitempty"`
	Node     string    `json:",omitempty"`
	TimedOut bool      `json:",omitempty"`
	// Reason explains why the job selected by Request.ExplainID is queued.
	Reason string `json:",omitempty"`
	// Result and Error are set only in the last message. After a failure, Result is partial or nil.
	Result *sim.Result `json:",omitempty"`
	Error  string      `json:",omitempty"`
}

// Run executes program to simulate r. The optional callbacks behave as in [sim.Config], except that
// a [sim.JobState] has only its Job field set. If the simulation fails, Run may return a partial
// result along with the error.
func Run(
	ctx context.Context,
	program string,
	r *Request,
	observe func(sim.Event),
	explain func(sim.Time, string),
) (*sim.Result, error) {
	input, err := encodeRequest(r)
	if err != nil {
		return nil, err
	}

	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = &stderr
	response, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	result, err := r.readResponse(response, observe, explain)
	_, _ = io.Copy(io.Discard, response) // drain the pipe so that the subprocess can exit
	exitErr := cmd.Wait()

	// A final message describes the outcome. Without one, report everything that may explain why.
	if errors.Is(err, errTruncated) {
		diagnostics := errors.New(strings.TrimSpace(stderr.String()))
		causes := errors.Join(context.Cause(ctx), exitErr, err, diagnostics)
		return result, fmt.Errorf("%s: %w", program, causes)
	}
	return result, err
}

// errTruncated indicates that the subprocess did not send a final message.
var errTruncated = errors.New("incomplete response")

// readResponse dispatches messages to the callbacks until it reads the final one.
func (r *Request) readResponse(response io.Reader, observe func(sim.Event), explain func(sim.Time, string)) (*sim.Result, error) {
	jobs := map[int]*sim.JobState{}
	for _, j := range r.Jobs {
		jobs[j.ID] = &sim.JobState{Job: j.Job}
	}

	decoder := json.NewDecoder(response)
	for {
		var m Message
		if err := decoder.Decode(&m); err != nil {
			return nil, fmt.Errorf("%w: %w", errTruncated, err)
		}
		switch {
		case m.Error != "":
			return m.Result, errors.New(m.Error)
		case m.Result != nil:
			return m.Result, nil
		case m.Reason != "" && explain != nil:
			explain(m.At, m.Reason)
		case m.Type != "" && observe != nil:
			e := sim.Event{At: m.At, Type: m.Type, GPUs: m.GPUs, Node: m.Node, TimedOut: m.TimedOut}
			if m.Job != nil {
				e.Job = jobs[*m.Job]
			}
			observe(e)
		}
	}
}
