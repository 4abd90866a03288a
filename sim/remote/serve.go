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

// Serve is the program: it reads a request, simulates it with run, and writes the answer. run gets a config without a scheduler. What is
// wrong with the request, or fails in the simulation, is in the answer and is returned, too.
func Serve(in io.Reader, out io.Writer, run func(context.Context, sim.Config, Options) (*sim.Result, error)) error {
	response := json.NewEncoder(out)
	var writeErr error // the first line that could not be written
	write := func(l Message) {
		if writeErr == nil {
			writeErr = response.Encode(l)
		}
	}
	var r Request
	var result *sim.Result
	err := json.NewDecoder(in).Decode(&r)
	if err != nil {
		err = fmt.Errorf("no request: %w", err)
	} else if c, configErr := r.config(write); configErr != nil {
		err = configErr
	} else {
		result, err = run(context.Background(), *c, r.Options)
	}
	last := Message{Result: result}
	if err != nil {
		last.Error = err.Error()
	}
	write(last)
	return errors.Join(err, writeErr)
}

// config is the simulation, which writes what happens.
func (r *Request) config(write func(Message)) (*sim.Config, error) {
	cluster, err := sim.New(r.Levels, r.Nodes)
	if err != nil {
		return nil, err
	}
	c := &sim.Config{Cluster: cluster, Submitters: []sim.Submitter{(&workload.Trace{Jobs: r.Jobs}).Submitter()}, Changes: r.Changes,
		Quantum: r.Quantum, Until: r.Until, Seed: r.Seed}
	if c.Costs, err = ParseCostModel(r.Cost, cluster); err != nil {
		return nil, err
	}
	c.Observe = func(e sim.Event) {
		l := Message{At: e.At, Type: e.Type, GPUs: e.GPUs, Node: e.Node}
		if e.Job != nil {
			l.Job = &e.Job.ID
		}
		write(l)
	}
	if r.ExplainID != nil {
		c.ExplainID, c.Explain = *r.ExplainID, func(at sim.Time, reason string) { write(Message{At: at, Reason: reason}) }
	}
	return c, nil
}

// ParseCostModel are what the network takes, by name: "ring" or "", the library's model; "none"; "constant" or "constant=X", X times as long on several nodes, or 1; or
// "table=FOLDER", the measurements that [goodput.Read] reads.
func ParseCostModel(name string, c *sim.Cluster) (sim.CostModel, error) {
	kind, value, hasValue := strings.Cut(name, "=")
	switch {
	case name == "ring", name == "":
		return sim.NewRing(c), nil
	case name == "none":
		return &sim.Constant{Cluster: c}, nil
	case name == "constant":
		return &sim.Constant{Cluster: c, Factor: 1}, nil
	case kind == "constant":
		if factor, err := strconv.ParseFloat(value, 64); err == nil && factor >= 1 && factor < 1e6 {
			return &sim.Constant{Cluster: c, Factor: factor}, nil
		}
	case kind == "table" && hasValue && value != "":
		return goodput.Read(value, c)
	}
	return nil, fmt.Errorf("no costs are called %q; there are ring, none, constant=X with X from 1, and table=FOLDER", name)
}
