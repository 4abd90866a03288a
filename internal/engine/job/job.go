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

// FingerprintSize is the length in bytes of the fingerprint that opens every run.
const FingerprintSize = 64

// Job is one collective to run.
type Job struct {
	Program *program.Program
	// Pull does the same where ranks share memory, but not their buffers: results are read instead of written. Nil: Program can do that too.
	Pull   *program.Program
	Layout schedule.Layout
	Prepared
	// Reducer combines contributions; nil: nothing is added.
	Reducer *reduce.Reducer
	// Wire is set where elements travel in another type than that of the buffers; nil: they do not.
	Wire *Wire
	Seq  uint32
	// Source and Result overlap either exactly, chunk by chunk, or not at all.
	Source, Result Buffer
	OnDevice       bool // one of them is memory of a device
	// WaitEvent is when a device's buffers may be used.
	WaitEvent reduce.Event
	// DoneEvent comes to pass when a device's result is complete. With it, a run returns as soon as only the device has something left to do.
	DoneEvent reduce.Event
	// Continues says that the next job has the same buffers, and works on another part of them.
	Continues bool
	// Fingerprint opens the run on every connection. Check judges what peer sent beside what this rank did.
	Fingerprint [FingerprintSize]byte
	Check       func(peer int, want, got []byte) error
}

// PutFingerprint writes to b the fingerprint that rank from sends to rank to, one of which is this rank.
// In an AllToAllV only these two know the length of their block, so it is checked pair by pair.
func (j *Job) PutFingerprint(b []byte, from, to int) {
	copy(b, j.Fingerprint[:])
	if l := &j.Layout; l.RecvBlockEnds != nil {
		wire.SetBlock(b, from, l.Len(from*l.Ranks+to)/l.Elem)
	}
}

// Wire says in which type elements travel and are added. Contributions are converted to it, and results from it.
type Wire struct {
	From, To reduce.Type // of the buffers, and on the way
	Prescale float64     // of this rank's contribution
	Job      *Job        // the same collective on elements of type To, without buffers
}

// Prepared is what follows from a Job's programs and layout, and is the same for all collectives like it. Job.Prepare makes it.
type Prepared struct {
	// Eager is set where the collective is short enough to be computed from what every rank has published.
	Eager *Eager
	// MaxSourceLen is the length in bytes of what a rank publishes at most; SourceLen and ResultLen are those of this rank's buffers.
	MaxSourceLen, SourceLen, ResultLen int
	// Uniform says that these are the lengths of all ranks' buffers. Longest is the longest chunk, and Rows is how many a source has.
	Uniform                   bool
	MaxChunkLen, SourceChunks int
	// Chunks are those of Program, and PullChunks those of Pull.
	Chunks, PullChunks []Chunk
}

// Chunk is one of a program's.
type Chunk struct {
	Number int // in the plan
	Len    int // bytes
	// Offset is where it begins in every rank's source and result, if the array is cut into chunks. Where ranks have blocks, Layout says it.
	Offset int
}

func chunksOf(p *program.Program, l *schedule.Layout) []Chunk {
	if p == nil {
		return nil
	}
	chunks := make([]Chunk, len(p.Chunks))
	for i, c := range p.Chunks {
		chunks[i] = Chunk{Number: c, Len: l.Len(c)}
		if !l.Collective.HasBlocks() {
			chunks[i].Offset = l.Offset(c)
		}
	}
	return chunks
}

// Prepare sets Prepared. Whoever publishes at most limit bytes may have a Short. Programs and Layout are set.
func (j *Job) Prepare(limit int) {
	if w := j.Wire; w != nil {
		w.Job.Layout = j.Layout.WithElem(w.To.Size())
		w.Job.Prepare(limit)
	}
	l, me := &j.Layout, j.Program.Rank
	j.Prepared = Prepared{MaxSourceLen: l.MaxSourceLen(), SourceLen: l.SourceLen(me), ResultLen: l.ResultLen(me),
		Uniform: !l.Collective.Rooted() && l.BlockEnds == nil, MaxChunkLen: l.MaxChunkLen(), SourceChunks: l.SourceChunks(),
		Chunks: chunksOf(j.Program, l), PullChunks: chunksOf(j.Pull, l)}
	if j.MaxSourceLen <= limit {
		j.Eager = newEager(l, me)
	}
}

// SizeClass is collectives that take about as long.
type SizeClass struct {
	Collective schedule.Collective
	Log2Size   int // bits of the length in bytes of what a rank publishes
}

// SizeClass is j's.
func (j *Job) SizeClass() SizeClass {
	return SizeClass{j.Layout.Collective, bits.Len(uint(j.MaxSourceLen))}
}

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

// OnDeviceOrNil reports whether the buffer is on a device, or there is none.
func (b *Buffer) OnDeviceOrNil() bool {
	return b.Region == nil || b.Region.Memory().Kind() == mem.OnDevice
}

// Rank is the rank that runs the job.
func (j *Job) Rank() int { return j.Program.Rank }

// NumInputs is what a Fold that completes a chunk has to know: how many ranks' contributions are in it.
func (j *Job) NumInputs() int {
	return j.Layout.Collective.NumInputs(j.Program.Rank, j.Layout.Ranks)
}

// Lengths are those of a rank's source and result in bytes.
func (j *Job) Lengths(rank int) (source, result int) {
	if j.Uniform {
		return j.SourceLen, j.ResultLen
	}
	return j.Layout.SourceLen(rank), j.Layout.ResultLen(rank)
}

// SourceBytes is what others may want of this rank's source.
func (j *Job) SourceBytes() []byte { return j.Source.Bytes(0, j.SourceLen) }
