package allreduce

import (
	"cmp"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

// FlightRecord returns this rank's running operations and up to 256 of its latest operations and
// messages. It does not communicate or wait for an operation, and it also works after an error and
// after Close. Save the result with [observe.Write] to read it with "ringo status".
func (g *Group) FlightRecord() *observe.Record {
	return g.recorder.Record(record.RingSize)
}

// startRecorder connects the flight recorder to the other components of g, and to the observers.
func (g *Group) startRecorder() {
	g.recorder.Start(flight.Config{
		Group:      g.describe(),
		DumpNames:  g.cfg.dumpNames,
		Generation: g.conns.Generation,
		Health:     g.health,
		Ping:       g.conns.Generation.Ping,
		Log:        g.log,
		Ledger:     g.ledger,
		Observer:   flight.Guard(g.cfg.Observer, g.health.Logger()),
		Pending:    g.p2p.Pending,
		Conns:      g.conns.NetworkConns,
		DumpDir:    g.cfg.dumpDir(),
		TraceDir:   env.Get("RINGO_TRACE_DIR"),
		Logger:     g.cfg.Logger,
	})
}

// countCall tells the ledger that the program makes a call while another goroutine is blocked in one. That is
// evidence that the blocked call is not holding up the program. Sends do not count; see
// record.Ledger.CountCall.
func (g *Group) countCall(r *Request) {
	if r.kind != sendRequest {
		g.ledger.CountCall(observe.Now())
	}
}

// describe returns the identity of g in events and flight records.
func (g *Group) describe() observe.Group {
	gen := g.conns.Generation
	self := &gen.Members[g.rank]
	transportName, _ := g.conns.Transports()

	return observe.Group{
		ID:          fmt.Sprintf("%016x", gen.ID),
		Job:         g.cfg.launch.Job,
		Name:        g.Name(),
		Subgroup:    gen.IsSubgroup(),
		Generation:  gen.Generation,
		Rank:        g.rank,
		Size:        g.size,
		Host:        self.Host,
		PID:         self.PID,
		LaunchRank:  self.LaunchRank,
		Transport:   transportName,
		LaunchRanks: g.launchRanks(),
		Position:    g.planner.Position(),
	}
}

// launchRanks returns the value of observe.Group.LaunchRanks.
func (g *Group) launchRanks() []int {
	ranks := make([]int, g.size)
	renumbered := false
	for rank := range ranks {
		ranks[rank] = g.conns.Generation.Members[rank].LaunchRank
		renumbered = renumbered || ranks[rank] != rank
	}
	if !renumbered {
		return nil
	}
	return ranks
}

// dumpDir returns the effective value of c.DumpDir, or "" for none.
func (c *Config) dumpDir() string {
	dir := cmp.Or(c.DumpDir, c.getenv("RINGO_DUMP_DIR"))
	if dir == "none" {
		return ""
	}
	hasDefault := c.Store == nil && c.WorldSize > 1
	if dir == "" && hasDefault {
		return flight.DefaultDumpDir(c.launch.Job)
	}
	return dir
}
