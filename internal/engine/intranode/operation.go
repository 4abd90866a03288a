package intranode

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
)

// operation is the one that runs.
type operation struct {
	*job.Job
	own      []byte // what others may want of this rank's source, if that is on the host
	program  *program.Program
	chunks   []job.Chunk // of the program
	blocks   bool        // ranks have blocks: a chunk is not at the same place for all
	adds     bool        // results consist of what several ranks have added
	signals  int         // that it gives
	mode     mode
	choice   *choice   // between ways
	began    time.Time // if that matters
	cut      cut
	beside   bool           // private buffers pass through payloads beside the lines, not through blocks
	queue    *staging.Queue // does the work
	operands []mem.Memory
	awaited  []int
	claimed  int // bytes of this rank's beside the line, until they are published
}

// pulling is the program that reads peers' results instead of writing them.
func pulling(j *job.Job) *program.Program {
	if j.Pull != nil {
		return j.Pull
	}
	return j.Program
}

// use makes p, which is one of the job's, the current program.
func (n *Node) use(p *program.Program) {
	n.run.program, n.run.chunks, n.run.signals = p, n.run.Chunks, p.Signals
	if p == n.run.Pull {
		n.run.chunks = n.run.PullChunks
	}
}

// take makes j the current job.
func (n *Node) take(j *job.Job) {
	c := j.Layout.Collective
	if n.run.own = nil; !j.OnDevice {
		n.run.own = j.Own()
	}
	n.run.Job, n.run.queue, n.run.blocks = j, n.devices.host, c.Blocks()
	n.run.adds = c.Reduces() && !n.run.blocks
}

// cut divides a message into windows. Each has a piece of every chunk, of up to size bytes.
type cut struct {
	size  int
	count int
}

// newCut makes windows whose pieces of one source have at most room bytes together; 0 makes a single window.
func newCut(j *job.Job, room int) cut {
	if room == 0 || j.Longest*j.Rows <= room {
		return cut{j.Longest, 1}
	}
	c := cut{size: max(room/j.Rows&^63, 64)}
	c.count = (j.Longest + c.size - 1) / c.size
	return c
}

// piece is window w's part of a chunk of that length: off is within the chunk.
func (c *cut) piece(w, length int) (off, bytes int) {
	off = w * c.size
	return off, max(0, min(c.size, length-off))
}
