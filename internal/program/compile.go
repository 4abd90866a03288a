package program

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// A compiler tracks the location of each chunk's value through one rank's steps.
type compiler struct {
	p        *Program
	layout   schedule.Layout // chunk ownership only; lengths are zero
	steps    []schedule.Step
	staged   bool
	index    map[int]int32 // maps a chunk number to its index in Program.Chunks
	value    []Location    // by chunk: location of the current value
	operands [][]Location  // by chunk: operands accumulated so far
	wrote    []bool        // by chunk: modified by this rank
	ops      []Op          // operations of the current part
	uses     []uses        // by chunk; nil in a shared-memory part
}

func newCompiler(p *Program, steps []schedule.Step, staged bool) *compiler {
	c := &compiler{p: p, layout: p.Schedule.Layout(1, 0), steps: steps, staged: staged, index: map[int]int32{}}
	for _, s := range steps {
		for chunk := s.Lo; chunk < s.Hi && !isSignal(s.Op); chunk++ {
			c.index[chunk] = 0
		}
	}
	for _, chunk := range c.localChunks() {
		c.index[chunk] = 0
	}
	for chunk := range c.index {
		p.Chunks = append(p.Chunks, chunk)
	}
	slices.Sort(p.Chunks)
	for i, chunk := range p.Chunks {
		c.index[chunk] = int32(i)
		v := Location{}
		if _, ok := c.layout.Source(p.Rank, chunk); ok {
			v.In = Source
		}
		c.value = append(c.value, v)
	}
	c.operands, c.wrote = make([][]Location, len(p.Chunks)), make([]bool, len(p.Chunks))
	return c
}

func isSignal(o schedule.Op) bool { return o == schedule.Signal || o == schedule.Await }

// A stepGroup is a sequence of steps that compiles to one Part.
type stepGroup struct {
	shared bool
	steps  []schedule.Step
}

// groupSteps splits steps wherever they switch between shared memory and messages. Compute steps
// stay in the current group. So does Put, which lets a received sub-chunk be copied to local peers
// while the next one is in flight.
func groupSteps(steps []schedule.Step) (all []stepGroup) {
	shared := slices.ContainsFunc(steps, func(s schedule.Step) bool { return s.Op.IsSharedMemory() })
	for _, s := range steps {
		switch {
		case s.Op.IsSharedMemory() && s.Op != schedule.Put:
			shared = true
		case s.Op.IsMessage():
			shared = false
		}
		if n := len(all); n > 0 && all[n-1].shared == shared {
			all[n-1].steps = append(all[n-1].steps, s)
			continue
		}
		all = append(all, stepGroup{shared, []schedule.Step{s}})
	}
	if len(all) == 0 {
		return []stepGroup{{}} // an empty flow
	}
	return all
}
