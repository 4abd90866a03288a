package combination

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
)

// A script is one rank's part in an operation. It is built once and runs in every round.
type script struct {
	buffered []*call   // sends that come first and complete without the receiver
	stages   [][]*call // each starts when the previous one has completed

	inputs, outputs []*buffer
	err             error // of allocating them
}

// A call is one use of the API, in the forms that the modes need.
type call struct {
	request  *allreduce.Request          // nil if the call can only block
	function func(context.Context) error // the typed blocking function; nil if there is none
	status   *allreduce.Status           // if not nil, receives the status of request; function must set it too

	prepared *allreduce.Persistent
}

// A mode is a way to run requests. The zero value calls the blocking functions.
type mode struct {
	started    bool // start all calls of a stage, and then wait for them
	persistent bool // prepare each call on first use

	overlapped bool     // start the companions around the operation
	blocking   position // the rank that makes blocking calls instead
}

// add appends c to the last stage.
func (s *script) add(c *call) {
	if len(s.stages) == 0 {
		s.nextStage()
	}
	stage := &s.stages[len(s.stages)-1]
	*stage = append(*stage, c)
}

func (s *script) nextStage() { s.stages = append(s.stages, nil) }

// then adds a stage that only calls f, whatever the mode.
func (s *script) then(f func(context.Context) error) {
	s.nextStage()
	s.add(&call{function: f})
	s.nextStage()
}

// newCall returns a call of request on dst and src, either of which may be nil.
func newCall(request allreduce.Request, dst, src *buffer, function func(context.Context) error) *call {
	c := &call{request: &request, function: function}
	if dst.onDevice() {
		request.Dst = dst.memory
		c.function = nil
	}
	if src.onDevice() {
		request.Src = src.memory
		c.function = nil
	}
	return c
}

// runScript fills the buffers, runs the calls with ctx and verifies the buffers. It calls beforeWaiting
// before everything that may wait for a peer.
func (r *rank) runScript(ctx context.Context, beforeWaiting func()) error {
	inputs := slices.Concat(r.script.inputs, r.companions.inputs)
	outputs := slices.Concat(r.script.outputs, r.companions.outputs)
	for _, b := range outputs {
		b.poison()
	}
	for _, b := range inputs {
		b.fill(r.round)
	}
	if err := eachBuffer(r.gpu.upload, outputs, inputs); err != nil {
		return err
	}

	run := r.runStages
	if r.mode.overlapped {
		run = r.runOverlapped
	}
	if err := run(ctx, beforeWaiting); err != nil {
		return err
	}

	if err := eachBuffer(r.gpu.download, outputs, inputs); err != nil {
		return err
	}
	for i, b := range outputs {
		if err := r.verify(b.values, b.want); err != nil {
			return fmt.Errorf("output %d: %w", i, err)
		}
	}
	for i, b := range inputs {
		if b.want != nil { // also an output
			continue
		}
		if err := r.verify(b.values, []part{b.source}); err != nil {
			return fmt.Errorf("input %d was modified: %w", i, err)
		}
		b.poison() // a peer gets a wrong result if the library still reads it
		if err := r.gpu.upload(b); err != nil {
			return err
		}
	}
	return nil
}

func (r *rank) runStages(ctx context.Context, beforeWaiting func()) error {
	if err := r.runStage(ctx, r.script.buffered, func() {}); err != nil {
		return err
	}
	for _, stage := range r.script.stages {
		if err := r.runStage(ctx, stage, beforeWaiting); err != nil {
			return err
		}
	}
	return nil
}

func eachBuffer(f func(*buffer) error, lists ...[]*buffer) error {
	for _, b := range slices.Concat(lists...) {
		if err := f(b); err != nil {
			return err
		}
	}
	return nil
}

// runStage runs calls in the rank's mode. It returns when none of them is running.
func (r *rank) runStage(ctx context.Context, calls []*call, beforeWaiting func()) error {
	var err error
	started := make([]*allreduce.Work, len(calls))
	for i, c := range calls {
		if r.mode.started && c.request != nil {
			started[i], err = r.start(ctx, c)
		} else {
			beforeWaiting()
			err = r.do(ctx, c)
		}
		if err != nil {
			break
		}
	}

	for i, w := range started {
		if w != nil {
			beforeWaiting()
			err = errors.Join(err, calls[i].wait(ctx, w))
		}
	}
	return err
}

// wait ignores the deadline of ctx, because the operation itself must observe it.
func (c *call) wait(ctx context.Context, w *allreduce.Work) error {
	err := w.Wait(context.WithoutCancel(ctx))
	if err == nil && c.status != nil {
		*c.status = w.Status()
	}
	return err
}

func (r *rank) start(ctx context.Context, c *call) (*allreduce.Work, error) {
	if !r.mode.persistent {
		return r.g.Start(ctx, *c.request)
	}
	if err := r.prepare(c); err != nil {
		return nil, err
	}
	return c.prepared.Start(ctx)
}

func (r *rank) do(ctx context.Context, c *call) error {
	switch {
	case c.request == nil, c.function != nil && !r.mode.persistent:
		return c.function(ctx)

	case c.status != nil: // Do and Run return none
		w, err := r.start(ctx, c)
		if err != nil {
			return err
		}
		return c.wait(ctx, w)

	case r.mode.persistent:
		if err := r.prepare(c); err != nil {
			return err
		}
		return c.prepared.Run(ctx)

	default:
		return r.g.Do(ctx, *c.request)
	}
}

// prepare leaves it to Group.Close to release the request.
func (r *rank) prepare(c *call) (err error) {
	if c.prepared == nil {
		c.prepared, err = r.g.Prepare(*c.request)
	}
	return err
}

// A buffer is an input or an output of a script, or both.
type buffer struct {
	memory mem.Memory
	values []float32 // the same memory; for a GPU, see gpu.hostView

	source part   // the contents of an input
	want   []part // the expected contents of an output; never nil for one
}

// An allocator returns memory for n elements.
type allocator func(r *rank, n int) (mem.Memory, error)

const elementSize = 4

func ordinaryMemory(_ *rank, n int) (mem.Memory, error) { return mem.Of(make([]float32, n)), nil }

func gpuMemory(r *rank, n int) (mem.Memory, error) {
	m, err := r.gpu.Alloc(n * elementSize)
	r.releases = append(r.releases, func() error { return r.gpu.Free(m) })
	return m, err
}

// registeredGPUMemory leaves it to Group.Close to release the registration.
func registeredGPUMemory(r *rank, n int) (mem.Memory, error) {
	m, err := gpuMemory(r, n)
	if err == nil {
		_, err = r.g.Register(m)
	}
	return m, err
}

func allocatedMemory(r *rank, n int) (mem.Memory, error) {
	x, err := allreduce.Alloc[float32](r.g, n)
	r.releases = append(r.releases, func() error { return allreduce.Free(r.g, x) })
	return mem.Of(x), err
}

// registeredMemory leaves it to Group.Close to release the registration.
func registeredMemory(r *rank, n int) (mem.Memory, error) {
	x := make([]float32, n)
	_, err := allreduce.RegisterSlice(r.g, x)
	return mem.Of(x), err
}

func (r *rank) newBuffer(n int) *buffer {
	allocate := r.memory[r.g.Rank()%len(r.memory)]
	m, err := allocate(r, n)
	r.script.err = errors.Join(r.script.err, err)
	if m.Kind() == mem.OnDevice {
		return &buffer{memory: m, values: r.gpu.hostView(m)}
	}
	return &buffer{memory: m, values: mem.SliceOf[float32](m.Bytes())}
}

// input returns a buffer that holds n elements of this rank's sequence, from offset.
func (r *rank) input(offset, n int) *buffer {
	b := r.newBuffer(n)
	b.source = copyOf(r.g.Rank(), offset, n)
	r.script.inputs = append(r.script.inputs, b)
	return b
}

// output returns a buffer that must end up as the concatenation of parts.
func (r *rank) output(parts ...part) *buffer {
	n := 0
	for _, p := range parts {
		n += p.length
	}
	b := r.newBuffer(n)
	r.expect(b, parts...)
	return b
}

// expect makes b an output.
func (r *rank) expect(b *buffer, parts ...part) {
	b.want = append([]part{}, parts...)
	r.script.outputs = append(r.script.outputs, b)
}

func (b *buffer) onDevice() bool { return b != nil && b.memory.Kind() == mem.OnDevice }

func (b *buffer) fill(round int) {
	for i := range b.values {
		b.values[i] = element(b.source.from, round, b.source.offset+i)
	}
}

// poisoned is a value that is neither an element nor a sum.
const poisoned = -1

func (b *buffer) poison() {
	for i := range b.values {
		b.values[i] = poisoned
	}
}

// element returns element i of the sequence from which a rank takes its inputs in a round. It is a hash
// from 1 to 2 that uses the whole mantissa, so the bits of a sum depend on the order of its terms.
func element(rank, round, i int) float32 {
	const one, mantissaBits = 0x3f800000, 23
	const multiplier = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio

	h := (uint64(i)<<16 | uint64(round)<<8 | uint64(rank)) * multiplier
	h = (h ^ h>>32) * multiplier
	return math.Float32frombits(one | uint32(h>>(64-mantissaBits)))
}

// A part is the element-wise sum of a range of the sequences of the ranks from to through.
type part struct{ from, through, offset, length int }

func copyOf(rank, offset, length int) part { return part{rank, rank, offset, length} }

// verify is the serial reference. It compares got with the concatenation of parts, after which got must
// be poisoned.
func (r *rank) verify(got []float32, parts []part) error {
	index := 0
	for _, p := range parts {
		if index+p.length > len(got) {
			return fmt.Errorf("got %d elements, want at least %d", len(got), index+p.length)
		}

		// Each addition rounds by at most half a unit in the last place. A copy must be exact.
		tolerance := float64(p.through-p.from) / (1 << 23)
		if r.traits.has(quantizes) && p.through > p.from {
			// This is the bound of reduce.Op.Quantized. No element is less than half of the largest.
			tolerance = 2 * (math.Pow(1+1.0/253, float64(p.through-p.from+1)) - 1)
		}
		for i := range p.length {
			want := 0.0
			for rank := p.from; rank <= p.through; rank++ {
				want += float64(element(rank, r.round, p.offset+i))
			}
			if near := math.Abs(float64(got[index])-want) <= tolerance*want; !near { // also if it is NaN
				return fmt.Errorf("element %d of %d is %v, want %v", index, len(got), got[index], float32(want))
			}
			index++
		}
	}

	for ; index < len(got); index++ {
		if got[index] != poisoned {
			return fmt.Errorf("element %d is beyond the result, but was overwritten with %v", index, got[index])
		}
	}
	return nil
}
