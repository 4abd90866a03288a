package allreduce

import (
	"cmp"
	"fmt"
	"os"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/internal/engine/account"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/observe"
)

// An Observer receives the events of a group; see package [observe].
type Observer = observe.Observer

// FlightRecord returns this rank's running operations and up to 256 of its latest operations and
// messages. It does not communicate or wait for an operation, and it also works after an error and
// after Close. Save the result with [observe.Write] to read it with "ringo status".
func (g *Group) FlightRecord() *observe.Record {
	return g.recorder.Record(trace.RingSize)
}

// startRecorder connects the flight recorder to the other components of g, and to the observers.
func (g *Group) startRecorder() {
	observer := flight.Guard(g.cfg.Observer, g.health.Logger())
	if g.cfg.Tuning.CollectStats {
		observer = observe.Multi(observer, &g.stats)
	}

	if g.mesh.Runner != nil {
		g.tracer = g.mesh.Runner.Tracer()
	} else { // the group is already aborted, and will run nothing
		g.tracer = new(trace.Tracer)
	}

	g.recorder.Start(flight.Config{
		Group:      g.describe(),
		DumpNames:  g.cfg.dumpNames,
		Generation: g.mesh.Generation,
		Health:     g.health,
		Tracer:     g.tracer,
		Account:    g.account,
		Observer:   observer,
		Pending:    g.p2p.Pending,
		Attention:  g.attention,
		Describe:   g.planner.Describe,
		DumpDir:    g.cfg.dumpDir(),
		TraceDir:   os.Getenv("RINGO_TRACE_DIR"),
		Logger:     g.cfg.Logger,
	})
}

// countCall tells the ledger about a call while another goroutine is blocked.
func (g *Group) countCall(r *Request) {
	if r.kind != sendRequest {
		g.ledger.CountCall(observe.Now())
	}
}

// newAccount returns the connection of g to the ledger of its process.
func (g *Group) newAccount() *account.Group {
	a := &account.Group{Ledger: g.cfg.ledger, Rank: g.rank, LaunchRanks: make([]int, g.size)}
	for rank := range g.size {
		a.LaunchRanks[rank] = g.mesh.Generation.Members[rank].LaunchRank
	}

	a.Open(observe.Traffic{Group: g.Name(), Rank: g.rank, Size: g.size, LaunchRanks: renumbered(a.LaunchRanks)})
	return a
}

// describe returns the identity of g in events and flight records.
func (g *Group) describe() observe.Group {
	gen := g.mesh.Generation
	self := &gen.Members[g.rank]
	transportName, _ := g.mesh.Transports()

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
		LaunchRanks: renumbered(g.account.LaunchRanks),
		Position:    g.planner.Position(),
	}
}

// renumbered returns the value of observe.Group.LaunchRanks.
func renumbered(launchRanks []int) []int {
	for rank, launchRank := range launchRanks {
		if launchRank != rank {
			return slices.Clone(launchRanks)
		}
	}
	return nil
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
