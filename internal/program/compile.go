package program

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// compiler follows each chunk's value through the steps of a rank.
type compiler struct {
	p        *Program
	layout   schedule.Layout // without lengths
	steps    []schedule.Step
	staged   bool
	index    map[int]int32 // of a chunk in Program.Chunks
	value    []Location    // by chunk: where its value is
	operands [][]Location  // by chunk: the operands of one that has begun
	wrote    []bool        // by chunk: this rank has changed it
	ops      []Op          // of the part
	uses     []uses        // of the part, by chunk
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

// stepGroup is adjacent steps that become one part.
type stepGroup struct {
	shared bool
	steps  []schedule.Step
}

// groupSteps cuts steps wherever they turn from peers' memory to messages or back. Steps that are at home in both stay with what came
// before them, and so does a Put: what a message brought goes to the peers while the next one is on its way.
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
		return []stepGroup{{}} // nothing to do is a flow without operations
	}
	return all
}
