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
	answer := json.NewEncoder(out)
	var lost error // the first line that could not be written
	write := func(l Line) {
		if lost == nil {
			lost = answer.Encode(l)
		}
	}
	var r Request
	var result *sim.Result
	err := json.NewDecoder(in).Decode(&r)
	if err != nil {
		err = fmt.Errorf("no request: %w", err)
	} else if c, wrong := r.config(write); wrong != nil {
		err = wrong
	} else {
		result, err = run(context.Background(), *c, r.Options)
	}
	last := Line{Result: result}
	if err != nil {
		last.Error = err.Error()
	}
	write(last)
	return errors.Join(err, lost)
}

// config is the simulation, which writes what happens.
func (r *Request) config(write func(Line)) (*sim.Config, error) {
	machines, err := sim.New(r.Levels, r.Nodes)
	if err != nil {
		return nil, err
	}
	c := &sim.Config{Cluster: machines, Submitters: []sim.Submitter{(&workload.Trace{Jobs: r.Jobs}).Submitter()}, Changes: r.Changes,
		Quantum: r.Quantum, Until: r.Until, Seed: r.Seed}
	if c.Costs, err = Costs(r.Cost, machines); err != nil {
		return nil, err
	}
	c.Observe = func(e sim.Event) {
		l := Line{At: e.At, What: e.What, On: e.On, Node: e.Node}
		if e.Job != nil {
			l.Job = &e.Job.ID
		}
		write(l)
	}
	if r.Why != nil {
		c.ExplainID, c.Explain = *r.Why, func(at sim.Time, why string) { write(Line{At: at, Why: why}) }
	}
	return c, nil
}

// Costs are what the network takes, by name: "ring" or "", the library's model; "none"; "constant" or "constant=X", X times as long on several nodes, or 1; or
// "table=FOLDER", the measurements that [goodput.Read] reads.
func Costs(name string, c *sim.Cluster) (sim.Costs, error) {
	kind, value, with := strings.Cut(name, "=")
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
	case kind == "table" && with && value != "":
		return goodput.Read(value, c)
	}
	return nil, fmt.Errorf("no costs are called %q; there are ring, none, constant=X with X from 1, and table=FOLDER", name)
}
