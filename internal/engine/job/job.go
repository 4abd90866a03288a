// Package job says what a collective is to the parts of the pipeline: what runs, on which buffers, with which arithmetic; and how it
// is stopped.
package job

import (
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// StampSize is the length in bytes of the fingerprint that opens every run.
const StampSize = 64

// Job is one collective to run.
type Job struct {
	Program *program.Program
	// Pull does the same where ranks share memory, but not their buffers: results are read instead of written. Nil: Program can do that too.
	Pull   *program.Program
	Layout schedule.Layout
	Prepared
	// Fold combines contributions; nil: nothing is added.
	Fold *reduce.Reducer
	// Wire is set where elements travel in another type than that of the buffers; nil: they do not.
	Wire *Wire
	Seq  uint32
	// Source and Result overlap either exactly, chunk by chunk, or not at all.
	Source, Result Buffer
	OnDevice       bool // one of them is memory of a device
	// After is when a device's buffers may be used.
	After reduce.Event
	// Then comes to pass when a device's result is complete. With it, a run returns as soon as only the device has something left to do.
	Then reduce.Event
	// More says that the next job has the same buffers, and works on another part of them.
	More bool
	// Stamp opens the run on every connection. Check judges what peer sent beside what this rank did.
	Stamp [StampSize]byte
	Check func(peer int, own, stamp []byte) error
}

// PutStamp writes to b the fingerprint that rank from sends to rank to, one of which is this rank.
// In an AllToAllV only these two know the length of their block, so it is checked pair by pair.
func (j *Job) PutStamp(b []byte, from, to int) {
	copy(b, j.Stamp[:])
	if l := &j.Layout; l.Inbound != nil {
		wire.SetBlock(b, from, l.Len(from*l.Ranks+to)/l.Elem)
	}
}

// Wire says in which type elements travel and are added. Contributions are converted to it, and results from it.
type Wire struct {
	From, To reduce.Type // of the buffers, and on the way
	Factor   float64     // of this rank's contribution
	Job      *Job        // the same collective on elements of type To, without buffers
}

// Prepared is what follows from a Job's programs and layout, and is the same for all collectives like it. Job.Prepare makes it.
type Prepared struct {
	// Short is set where the collective is short enough to be computed from what every rank has published.
	Short *Short
	// Published is the length in bytes of what a rank publishes at most; SourceLen and ResultLen are those of this rank's buffers.
	Published, SourceLen, ResultLen int
	// Alike says that these are the lengths of all ranks' buffers. Longest is the longest chunk, and Rows is how many a source has.
	Alike         bool
	Longest, Rows int
	// Chunks are those of Program, and PullChunks those of Pull.
	Chunks, PullChunks []Chunk
}

// Chunk is one of a program's.
type Chunk struct {
	Number int // in the plan
	Len    int // bytes
	// At is where it begins in every rank's source and result, if the array is cut into chunks. Where ranks have blocks, Layout says it.
	At int
}

func chunksOf(p *program.Program, l *schedule.Layout) []Chunk {
	if p == nil {
		return nil
	}
	chunks := make([]Chunk, len(p.Chunks))
	for i, c := range p.Chunks {
		chunks[i] = Chunk{Number: c, Len: l.Len(c)}
		if !l.Collective.Blocks() {
			chunks[i].At = l.Begin(c)
		}
	}
	return chunks
}

// Prepare sets Prepared. Whoever publishes at most limit bytes may have a Short. Programs and Layout are set.
func (j *Job) Prepare(limit int) {
	if w := j.Wire; w != nil {
		w.Job.Layout = j.Layout.In(w.To.Size())
		w.Job.Prepare(limit)
	}
	l, me := &j.Layout, j.Program.Rank
	j.Prepared = Prepared{Published: l.Published(), SourceLen: l.SourceLen(me), ResultLen: l.ResultLen(me),
		Alike: !l.Collective.Rooted() && l.Blocks == nil, Longest: l.Longest(), Rows: l.Rows(),
		Chunks: chunksOf(j.Program, l), PullChunks: chunksOf(j.Pull, l)}
	if j.Published <= limit {
		j.Short = newShort(l, me)
	}
}

// Kind is collectives that take about as long.
type Kind struct {
	Collective schedule.Collective
	Size       int // bits of the length in bytes of what a rank publishes
}

// Kind is j's.
func (j *Job) Kind() Kind { return Kind{j.Layout.Collective, bits.Len(uint(j.Published))} }

// Buffer is where a rank's source or result is.
type Buffer struct {
	// Region holds the bytes from Off on; nil: there are none.
	Region transport.MemoryRegion
	Off    int
	// Shared is the same memory, with the same offset, as others of the machine can address it; nil: they cannot.
	Shared transport.MemoryRegion
}

// Memory is n bytes from off on.
func (b *Buffer) Memory(off, n int) mem.Memory {
	if n == 0 {
		return mem.Memory{}
	}
	return b.Region.Memory().Slice(b.Off+off, n)
}

// Bytes is the same as a slice, of memory that the processor reaches.
func (b *Buffer) Bytes(off, n int) []byte { return b.Memory(off, n).Bytes() }

// IsOn reports whether the buffer is on a device, or there is none.
func (b *Buffer) IsOn() bool { return b.Region == nil || b.Region.Memory().Kind() == mem.OnDevice }

// Rank is the rank that runs the job.
func (j *Job) Rank() int { return j.Program.Rank }

// Contributions is what a Fold that completes a chunk has to know: how many ranks' contributions are in it.
func (j *Job) Contributions() int {
	return j.Layout.Collective.Contributions(j.Program.Rank, j.Layout.Ranks)
}

// Lengths are those of a rank's source and result in bytes.
func (j *Job) Lengths(rank int) (source, result int) {
	if j.Alike {
		return j.SourceLen, j.ResultLen
	}
	return j.Layout.SourceLen(rank), j.Layout.ResultLen(rank)
}

// Own is what others may want of this rank's source.
func (j *Job) Own() []byte { return j.Source.Bytes(0, j.SourceLen) }
