// Package job defines the description of a collective call and the abort state that the components
// of the engine share.
package job

import (
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// FingerprintSize is the size in bytes of the fingerprint that ranks exchange to verify that their
// calls match.
const FingerprintSize = 64

// A Job describes one rank's part in one collective call. The caller sets the fields up to Wire,
// calls Prepare and sets Method. It can then run the job any number of times, with new values in the
// later fields. It calls ClearBuffers before it sets other buffers.
type Job struct {
	Program *program.Program
	Layout  schedule.Layout
	Prepared
	// Reducer combines the inputs. It is nil for collectives that only move data.
	Reducer *reduce.Reducer
	// Wire is non-nil if elements are converted or prescaled before they are sent.
	Wire *Wire
	// Method is the result of pipeline.Selector.Select for this job.
	Method Method

	// Seq is the sequence number of the call, which its messages carry.
	Seq uint32
	// For each chunk, Source and Result must be either the same memory or disjoint.
	Source, Result Buffer
	OnDevice       bool // Source or Result is in device memory
	// WaitEvent, if non-nil, must complete before device buffers are accessed.
	WaitEvent reduce.Event
	// DoneEvent, if non-nil, completes when a device result is ready. It lets the run return while
	// device work is still pending.
	DoneEvent reduce.Event
	// Fingerprint is sent to every peer before the data.
	Fingerprint [FingerprintSize]byte
	// Hash is a hash of Fingerprint without the sequence number. Local ranks compare it instead.
	Hash uint64
	// Check may be nil.
	Check CheckFunc

	spareWire *Wire // see SetWire
}

// A CheckFunc compares the fingerprint received from peer with the expected one.
type CheckFunc func(peer int, want, got []byte) error

// Prepare computes j.Prepared from the program and Layout. It reuses the memory from an earlier call, so that a
// new length allocates nothing.
func (j *Job) Prepare() {
	if j.Wire != nil {
		if j.Quantizes() {
			j.Layout.Grain = reduce.BlockElements
		}
		onWire := j.Wire.Job
		onWire.Layout = j.Layout.WithElem(j.Wire.To.Size())
		onWire.Prepare()
	}

	layout := &j.Layout
	rank := j.Rank()
	j.MaxSourceLen = layout.MaxSourceLen()
	j.SourceLen = layout.SourceLen(rank)
	j.ResultLen = layout.ResultLen(rank)
	j.MaxChunkLen = layout.MaxChunkLen()
	j.NumInputs = layout.Collective.NumInputs(rank, layout.Ranks)
	j.segments = segments{}

	j.Chunks = j.Chunks[:0]
	if j.Program.Sequence == nil {
		return
	}
	for _, number := range j.Program.Chunks {
		size, source, result := layout.Locate(rank, number)
		j.Chunks = append(j.Chunks, Chunk{Len: size, Source: source, Result: result})
	}
}

// Derive makes j a job for the same collective as parent that runs p on layout. It reuses the memory of j. The
// caller must complete it with Inherit and buffers.
func (j *Job) Derive(parent *Job, p *program.Program, layout schedule.Layout) {
	j.Program = p
	j.Layout = layout
	j.Reducer = parent.Reducer
	j.SetWire(parent.Wire)
	j.Prepare()
}

// SetWire sets j.Wire to a copy of w, which may be nil, for j's program. Prepare modifies that copy.
func (j *Job) SetWire(w *Wire) {
	if w == nil {
		j.Wire = nil
		return
	}

	if j.spareWire == nil {
		j.spareWire = &Wire{Job: new(Job)}
	}
	j.Wire = j.spareWire
	j.Wire.From = w.From
	j.Wire.To = w.To
	j.Wire.Prescale = w.Prescale
	j.Wire.Job.Program = j.Program
	j.Wire.Job.Reducer = w.Job.Reducer
}

// ClearBuffers drops all references to the caller's memory and events.
func (j *Job) ClearBuffers() {
	j.Source = Buffer{}
	j.Result = Buffer{}
	j.WaitEvent = nil
	j.DoneEvent = nil
}

// SetSeq sets the sequence number of the call, in Seq and in the fingerprint.
func (j *Job) SetSeq(seq uint64) {
	j.Seq = uint32(seq)
	wire.SetSeq(j.Fingerprint[:], seq)
}

// Rank returns the rank that runs the job.
func (j *Job) Rank() int { return j.Program.Rank }

// InPlace reports whether the source and the result are the same host memory.
func (j *Job) InPlace() bool {
	return j.SourceLen == j.ResultLen && mem.Bytes(j.Source.Host).Address() == mem.Bytes(j.Result.Host).Address()
}

// Size returns the size in bytes of the largest source, or of this rank's larger buffer if it cannot know that.
func (j *Job) Size() int {
	if j.Layout.IsAllToAllV() {
		return max(j.SourceLen, j.ResultLen)
	}
	return j.MaxSourceLen
}

// OnWire returns the job in the datatype in which its elements are reduced.
func (j *Job) OnWire() *Job {
	if j.Wire != nil {
		return j.Wire.Job
	}
	return j
}

// ChangesType reports whether the wire datatype differs from that of the buffers.
func (j *Job) ChangesType() bool { return j.Wire != nil && j.Wire.From != j.Wire.To }

// Quantizes reports whether the wire datatype is [reduce.Int8Block]. Finished values then travel in that type too.
func (j *Job) Quantizes() bool { return j.Wire != nil && j.Wire.To == reduce.Int8Block }

// AllOnDevice reports whether j has a buffer in device memory and none in host memory.
func (j *Job) AllOnDevice() bool {
	return j.OnDevice && j.Source.OnDeviceOrNil() && j.Result.OnDeviceOrNil()
}

// PutFingerprint writes to b the fingerprint that rank from sends to rank to, one of which is this
// rank. In an AllToAllV only these two know the length of their block, so it is checked per pair.
func (j *Job) PutFingerprint(b []byte, from, to int) {
	copy(b, j.Fingerprint[:])

	if j.Layout.IsAllToAllV() {
		block := from*j.Layout.Ranks + to
		wire.SetBlock(b, from, j.Layout.Len(block))
	}
}

// Wire describes the datatype in which inputs and partial results are sent and reduced.
type Wire struct {
	From, To reduce.Type // buffer datatype and wire datatype
	Prescale float64     // multiplies this rank's input
	Job      *Job        // the same collective on elements of type To, which may be blocks; it has no buffers
}

// Prepared holds the values that Job.Prepare derives from the program and layout. They do not
// depend on the buffers, so they can be reused across calls.
type Prepared struct {
	// MaxSourceLen is the size in bytes of the largest source on any rank. SourceLen and ResultLen
	// are the sizes of this rank's buffers.
	MaxSourceLen, SourceLen, ResultLen int
	// MaxChunkLen caches the Layout method of the same name.
	MaxChunkLen int
	// NumInputs is the number of ranks whose inputs are reduced into this rank's result.
	NumInputs int
	// Chunks describes the chunks of the program, if it has a sequence.
	Chunks []Chunk

	segments segments
}

// A Chunk gives the size of one chunk of a program, and its offsets in those of this rank's buffers that contain
// it. All are in bytes.
type Chunk struct{ Len, Source, Result int }

// A Buffer locates a rank's source or result.
type Buffer struct {
	// Region contains the buffer at byte offset Off. It is nil if there is no buffer.
	Region transport.MemoryRegion
	Off    int
	// Host is the buffer as a slice, which may extend beyond its end. It is nil for device memory.
	Host []byte
	// Shared is the same memory as Region, registered for access by local ranks. It is nil for
	// non-shared memory.
	Shared transport.MemoryRegion
	// InHugePages is set if non-shared memory is known to be in huge pages.
	InHugePages bool
	// Registered is set if the caller has registered Region. Local ranks may then keep device memory
	// mapped until pipeline.Runner.Unexport.
	Registered bool
}

// Memory returns n bytes of the buffer starting at off. If n is 0, the buffer may be absent.
func (b *Buffer) Memory(off, n int) mem.Memory {
	if n == 0 {
		return mem.Memory{}
	}
	return b.Region.Memory().Slice(b.Off+off, n)
}

// Bytes is like Memory but returns a slice. The buffer must be in host memory.
func (b *Buffer) Bytes(off, n int) []byte { return b.Host[off : off+n : off+n] }

// From returns the part of b that starts at byte off. b may be absent.
func (b *Buffer) From(off int) Buffer {
	part := *b
	part.Off += off
	if part.Host != nil {
		part.Host = part.Host[off:]
	}
	return part
}

// OnDeviceOrNil reports whether the buffer is in device memory or absent.
func (b *Buffer) OnDeviceOrNil() bool {
	return b.Region == nil || b.Region.Memory().Kind() == mem.OnDevice
}
