package partition

// Random bits, such as those of a dropout mask, depend on no input of the batch, so they are whole values, and
// each rank would generate them for all rows. A counter-based generator (Salmon et al., 2011,
// doi:10.1145/2063384.2063405) lets a rank generate only the bits for its own rows, because each block of its
// stream is a function of the key and a counter:
//
//	counter    c       c+1     c+2     c+3     c+4     the next state has c+5
//	blocks     [. . . .|. . x x|x x x x|x . . .|. .]
//
// The rank that needs the elements x draws from c+1 and drops the first two.

import (
	"errors"
	"math"
	"reflect"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// A stream describes the output of a counter-based generator for one element type.
type stream struct {
	algorithm compute.RNGAlgorithm
	dtype     dtypes.DType
	perBlock  int // elements
	counter   int // the index of the counter's low word in the state; the next word, if any, takes the carry
}

// expectedStream returns the stream that GoMLX specifies for an RNGBitGenerator, if it has a counter.
func expectedStream(o *record.Op) (s stream, found bool) {
	s = stream{algorithm: rngAlgorithm.of(o), dtype: rngShape.of(o).DType, counter: 1}
	size := max(s.dtype.Size(), 4) // smaller elements each use up 32 bits

	switch s.algorithm {
	case compute.RNGPhilox:
		s.perBlock = 16 / size
	case compute.RNGThreeFry:
		s.perBlock = 8 / size
	case compute.RNGSplitMix64:
		s.perBlock = 1
	case compute.RNGChaCha8:
		s.perBlock = 64 / size
		s.counter = 4
	default:
		return stream{}, false
	}
	return s, true
}

// blocks returns the number of blocks that a draw of n elements uses up.
func (s stream) blocks(n int) int { return (n + s.perBlock - 1) / s.perBlock }

// skip returns the state of the generator after the given number of blocks.
func (s stream) skip(e *record.Expr, state compute.Value, blocks int) compute.Value {
	words := make([]uint64, s.algorithm.StateShape().Size())
	words[s.counter] = uint64(blocks)
	sum := e.Binary(compute.Function.Add, state, e.Check(e.F.Constant(words, len(words))))

	high := s.counter + 1
	if high == len(words) {
		return sum
	}
	wrapped := e.Binary(compute.Function.LessThan, e.Slice(sum, 0, s.counter, high), e.Slice(state, 0, s.counter, high))
	carry := e.Pad(e.Convert(wrapped, dtypes.Uint64), 0, high, 0)
	return e.Binary(compute.Function.Add, sum, carry)
}

// draw returns the elements [first, end) of the stream that starts at state.
func (s stream) draw(e *record.Expr, state compute.Value, first, end int) compute.Value {
	extra := first % s.perBlock
	n := extra + end - first
	_, bits := e.RandomBits(s.skip(e, state, first/s.perBlock), shapes.Make(s.dtype, n), s.algorithm)
	if extra == 0 {
		return bits
	}
	return e.Slice(bits, 0, extra, n)
}

// A Target is the backend that will run a [Program]. It is not safe for concurrent use.
type Target struct {
	backend compute.Backend
	device  compute.DeviceNum
	follows map[stream]bool // the results of probe
}

// NewTarget returns a target that may run small computations on the given device.
func NewTarget(backend compute.Backend, device compute.DeviceNum) *Target {
	return &Target{backend: backend, device: device, follows: map[stream]bool{}}
}

// streamOf returns the stream of an RNGBitGenerator, and whether it can skip ahead on the backend.
// Ranks need not agree on this, because they get the same bits either way.
func (t *Target) streamOf(o *record.Op) (s stream, canSkip bool) {
	s, found := expectedStream(o)
	if !found {
		return stream{}, false
	}

	if _, probed := t.follows[s]; !probed {
		t.follows[s] = t.probe(s)
	}
	return s, t.follows[s]
}

// probe reports whether skip and draw reproduce an ordinary draw on the backend. Not all backends follow
// the specification: XLA arranges the 32-bit words of ThreeFry according to the shape.
func (t *Target) probe(s stream) bool {
	// These numbers cover the difficult cases. The whole draw has several axes, and ends in the middle of a block.
	// The partial draw starts in the middle of another block, after the low word of the counter has wrapped
	// around.
	shape := shapes.Make(s.dtype, 3, 7, 5)
	const first = 37
	start := []uint64{0x0123456789abcdef, 2, 3, 4, 5}[:s.algorithm.StateShape().Size()]
	start[s.counter] = math.MaxUint64

	builder := t.backend.Builder("random number probe")
	e := &record.Expr{F: builder.Main()}
	state := e.Check(e.F.Parameter("state", s.algorithm.StateShape(), nil))
	wantState, all := e.RandomBits(state, shape, s.algorithm)
	wantBits := e.Slice(e.Reshape(all, shape.Size()), 0, first, shape.Size())
	gotState := s.skip(e, state, s.blocks(shape.Size()))
	gotBits := s.draw(e, state, first, shape.Size())

	// An error may mean that the backend lacks an operation, which a whole draw does not need.
	if e.Err != nil || e.F.Return([]compute.Value{wantState, wantBits, gotState, gotBits}, nil) != nil {
		return false
	}
	results, err := t.run(builder, start)
	return err == nil && reflect.DeepEqual(results[:2], results[2:])
}

// run compiles a graph whose only parameter is a vector, and returns a slice for each result.
func (t *Target) run(builder compute.Builder, vector []uint64) (results []any, err error) {
	executable, err := builder.Compile()
	if err != nil {
		return nil, err
	}
	defer executable.Finalize()

	input, err := t.backend.BufferFromFlatData(t.device, vector, shapes.Make(dtypes.Uint64, len(vector)))
	if err != nil {
		return nil, err
	}
	defer input.Finalize()

	outputs, err := executable.Execute([]compute.Buffer{input}, []bool{false}, t.device)
	if err != nil {
		return nil, err
	}
	for i, shape := range executable.Outputs() {
		flat := dtypes.MakeAnySlice(shape.DType, shape.Size())
		err = errors.Join(err, outputs[i].ToFlatData(flat), outputs[i].Finalize())
		results = append(results, flat)
	}
	return results, err
}

// maxRanges limits the number of separate ranges of a stream that a rank draws for one value, because each
// range is an operation that XLA is slow to compile. With more ranges, the rank draws the whole value. A few
// concatenated batches stay within the limit. A value with a time axis before the rows needs one range per time
// step, and usually exceeds it.
const maxRanges = 4

// canSkipTo reports whether v is an output of a generator, and skipTo can build it in the given layout.
func (l *lowering) canSkipTo(v *record.Value, want layout) bool {
	if v.Op == nil || v.Op.Name != "RNGBitGenerator" {
		return false
	}

	isWholeState := v.Index == 0 && want == whole
	isRowsOfBits := v.Index == 1 && want != whole && rangesOf(v, want) <= maxRanges
	if !isWholeState && !isRowsOfBits {
		return false
	}
	_, canSkip := l.target.streamOf(v.Op)
	return canSkip
}

// rangesOf returns the number of contiguous ranges of v that hold a rank's rows.
func rangesOf(v *record.Value, in layout) int {
	return product(v.Shape.Dimensions[:in.axis]) * in.outer
}

// skipTo returns a generator's next state, or this rank's rows of its bits, without drawing the others.
func (l *lowering) skipTo(v *record.Value, want layout) compute.Value {
	s, _ := l.target.streamOf(v.Op)
	state := l.value(v.Op.Inputs[0], whole)
	size := rngShape.of(v.Op).Size()
	if v.Index == 0 {
		return s.skip(&l.Expr, state, s.blocks(size))
	}

	// The bits are an array [ranges, rows, perRow].
	ranges := make([]compute.Value, rangesOf(v, want))
	perRow := size / len(ranges) / l.rows
	for i := range ranges {
		start := i * l.rows
		ranges[i] = s.draw(&l.Expr, state, (start+l.part.First)*perRow, (start+l.part.End)*perRow)
	}
	return l.Reshape(l.Concatenate(ranges), l.localShape(v, want).Dimensions...)
}
