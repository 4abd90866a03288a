package remote

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/internal/goodput"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// Serve implements the subprocess side of the protocol. It reads one request from in, calls run
// with a Config that has no Scheduler, and writes the response to out. Errors are both included in
// the response and returned.
func Serve(in io.Reader, out io.Writer, run func(context.Context, sim.Config, Options) (*sim.Result, error)) error {
	response := json.NewEncoder(out)
	var writeErr error // first write error
	write := func(m Message) {
		if writeErr == nil {
			writeErr = response.Encode(m)
		}
	}

	result, err := serveRequest(in, write, run)
	last := Message{Result: result}
	if err != nil {
		last.Error = err.Error()
	}
	write(last)
	return errors.Join(err, writeErr)
}

// serveRequest reads one request and simulates it. It passes all messages but the last to write.
func serveRequest(
	in io.Reader,
	write func(Message),
	run func(context.Context, sim.Config, Options) (*sim.Result, error),
) (*sim.Result, error) {
	r, err := decodeRequest(in)
	if err != nil {
		return nil, err
	}
	c, err := r.config(write)
	if err != nil {
		return nil, err
	}
	return run(context.Background(), *c, r.Options)
}

// config converts r to a Config whose callbacks send messages to write.
func (r *Request) config(write func(Message)) (*sim.Config, error) {
	cluster, err := sim.New(r.Levels, r.Nodes)
	if err != nil {
		return nil, err
	}
	costs, err := ParseCostModel(r.Cost, cluster)
	if err != nil {
		return nil, err
	}

	trace := &workload.Trace{Jobs: r.Jobs}
	c := &sim.Config{
		Cluster:    cluster,
		Costs:      costs,
		Submitters: []sim.Submitter{trace.Submitter()},
		Changes:    r.Changes,
		Quantum:    r.Quantum,
		Until:      r.Until,
		Seed:       r.Seed,
	}

	c.Observe = func(e sim.Event) {
		m := Message{At: e.At, Type: e.Type, GPUs: e.GPUs, Node: e.Node, TimedOut: e.TimedOut}
		if e.Job != nil {
			m.Job = &e.Job.ID
		}
		write(m)
	}
	if r.ExplainID != nil {
		c.ExplainID = *r.ExplainID
		c.Explain = func(at sim.Time, reason string) { write(Message{At: at, Reason: reason}) }
	}
	return c, nil
}

// ParseCostModel returns the named cost model for c:
//   - "ring" or "": [sim.Ring].
//   - "none" or "constant": communication is free.
//   - "constant=X": multi-node jobs run X times slower.
//   - "table=DIR": measured step times in the format of the Pollux simulator.
func ParseCostModel(name string, c *sim.Cluster) (sim.CostModel, error) {
	kind, value, hasValue := strings.Cut(name, "=")
	switch {
	case name == "ring", name == "":
		return sim.NewRing(c), nil
	case name == "none":
		return &sim.Constant{Cluster: c}, nil
	case name == "constant": // short for constant=1, which runs jobs as fast as "none"
		return &sim.Constant{Cluster: c, Factor: 1}, nil
	case kind == "constant":
		factor, err := strconv.ParseFloat(value, 64)
		if err == nil && factor >= 1 && factor < 1e6 {
			return &sim.Constant{Cluster: c, Factor: factor}, nil
		}
	case kind == "table" && hasValue && value != "":
		return goodput.Read(value, c)
	}
	return nil, fmt.Errorf("unknown cost model %q; available: ring, none, constant=X (1 <= X < 1e6), table=DIR", name)
}
