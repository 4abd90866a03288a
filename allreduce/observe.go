package allreduce

import (
	"cmp"
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/observe"
)

// An Observer receives the events of a group; see package [observe].
type Observer = observe.Observer

// FlightRecord returns this rank's running operations and up to 256 of its latest operations and
// messages. It does not communicate or wait for an operation, and it also works after an error and
// after Close. Save the result with [observe.Write] to read it with "ringo status".
func (g *Group) FlightRecord() *observe.Record { return g.recorder.Record(trace.RingSize) }

func (g *Group) startRecorder() {
	gen := g.mesh.Generation
	self := &gen.Members[g.rank]
	c := flight.Config{
		Group: observe.Group{
			ID: fmt.Sprintf("%016x", gen.ID), Job: g.cfg.launch.Job, Name: g.cfg.Name, Generation: gen.Generation,
			Rank: g.rank, Size: g.size, Host: self.Host, PID: self.PID, LaunchRank: self.LaunchRank,
		},
		Generation: gen, Health: g.health, Pending: g.p2p.Pending, Observer: flight.Guard(g.cfg.Observer, g.cfg.Logger),
		DumpDir: g.cfg.dumpDir(), TraceDir: os.Getenv("RINGO_TRACE_DIR"), Logger: g.cfg.Logger,
	}
	if c.Group.Transport, _ = g.mesh.Transports(); gen.IsSubgroup() {
		c.Group.Name += "/sub"
	}
	if g.cfg.Tuning.CollectStats {
		c.Observer = observe.Multi(c.Observer, &g.stats)
	}
	if g.mesh.Runner != nil {
		c.Tracer = g.mesh.Runner.Tracer()
	} else {
		c.Tracer = new(trace.Tracer)
	}
	g.recorder.Start(c)
}

// dumpDir returns the effective value of c.DumpDir, or "" for none.
func (c *Config) dumpDir() string {
	switch dir := cmp.Or(c.DumpDir, os.Getenv("RINGO_DUMP_DIR")); {
	case dir == "none":
		return ""
	case dir == "" && c.Store == nil && c.WorldSize > 1:
		return flight.DefaultDumpDir(c.launch.Job)
	default:
		return dir
	}
}
