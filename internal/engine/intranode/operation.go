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
	source      []byte // what others may want of this rank's source, if that is on the host
	program     *program.Program
	chunks      []job.Chunk // of the program
	blocks      bool        // ranks have blocks: a chunk is not at the same place for all
	reduces     bool        // results consist of what several ranks have added
	signals     int         // that it gives
	mode        mode
	selector    *selector // between ways
	start       time.Time // if that matters
	partition   partition
	eager       bool           // private buffers pass through payloads beside the lines, not through blocks
	queue       *staging.Queue // does the work
	operands    []mem.Memory
	awaited     []int
	prefetchLen int // bytes of this rank's beside the line, until they are published
}

// pullProgram is the program that reads peers' results instead of writing them.
func pullProgram(j *job.Job) *program.Program {
	if j.Pull != nil {
		return j.Pull
	}
	return j.Program
}

// setProgram makes p, which is one of the job's, the current program.
func (n *Node) setProgram(p *program.Program) {
	n.op.program, n.op.chunks, n.op.signals = p, n.op.Chunks, p.Signals
	if p == n.op.Pull {
		n.op.chunks = n.op.PullChunks
	}
}

// setJob makes j the current job.
func (n *Node) setJob(j *job.Job) {
	c := j.Layout.Collective
	if n.op.source = nil; !j.OnDevice {
		n.op.source = j.SourceBytes()
	}
	n.op.Job, n.op.queue, n.op.blocks = j, n.devices.host, c.HasBlocks()
	n.op.reduces = c.Reduces() && !n.op.blocks
}

// partition divides a message into windows. Each has a piece of every chunk, of up to size bytes.
type partition struct {
	size  int
	count int
}

// newPartition makes windows whose pieces of one source have at most room bytes together; 0 makes a single window.
func newPartition(j *job.Job, capacity int) partition {
	if capacity == 0 || j.MaxChunkLen*j.SourceChunks <= capacity {
		return partition{j.MaxChunkLen, 1}
	}
	c := partition{size: max(capacity/j.SourceChunks&^63, 64)}
	c.count = (j.MaxChunkLen + c.size - 1) / c.size
	return c
}

// piece is window w's part of a chunk of that length: off is within the chunk.
func (c *partition) piece(w, length int) (off, bytes int) {
	off = w * c.size
	return off, max(0, min(c.size, length-off))
}
