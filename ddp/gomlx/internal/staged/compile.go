// Package staged runs a rank's program on a backend that cannot communicate from inside a graph.
//
// A program (see package partition) contains sums over the ranks, and this rank's contribution to a sum is
// called a term. Compile cuts the program at its sums into stages, each of which is one executable. A stage
// packs some terms into a message, and the AllReduce of that message overlaps the following stages:
//
//	stage 0    forward pass ──> batch statistics        (the next stage waits for this sum)
//	stage 1    forward and backward pass ──> bucket 0
//	stage 2    backward pass ──> bucket 1               (while bucket 0 is being summed)
//	final      all sums ──> new variables and metrics
//
// Only the final stage consumes the variables, so the others can be repeated after a failure.
//
// On a GPU, the AllReduce works in place on the output buffer of a stage. These facts make that safe:
//
//   - Execute returns only after the device has finished, because go-xla awaits PJRT's completion event.
//     In turn, the result of an AllReduce is visible on all streams when Wait returns.
//   - An output shares its memory with no other buffer, and only the Run refers to it. PJRT moves or frees
//     memory only if a buffer is donated or destroyed, and a Run does neither before Wait has returned,
//     even after a failure. It therefore needs no external reference, which go-xla does not offer.
//   - The buffers are never registered, so no peer or NIC has a mapping that could outlive one. XLA
//     reuses their memory without telling the driver.
//   - A repeated step computes new buffers, so it does not matter what a failed AllReduce has left in them.
package staged

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Config configures [Compile]. Except for Idle and GPU, it must be the same on all ranks.
type Config struct {
	// Idle is for a rank without samples. It sends zeros, and runs only the final stage.
	Idle bool
	// GPU holds the backend's buffers, if collectives may use them in place. See [Address].
	GPU mem.Device
	// SomeGPU means that GPU is set on at least one rank. All ranks then lay out their messages for GPUs: a bucket
	// has one message for each element type, and messages with gradients are padded to minGPUMessage.
	SomeGPU bool
	// BucketBytes, BFloat16 and Quantized are those of ddp.Config. They apply to the sums that only the final stage
	// needs, which are mostly gradients. Unless SomeGPU is set, any term of BucketBytes or more also has a
	// message of its own.
	BucketBytes int
	BFloat16    bool
	Quantized   bool
}

// minGPUMessage is the size in bytes to which messages with gradients are padded on GPUs. A smaller AllReduce
// may use the algorithms for short messages, which copy the data to host memory; see docs/guides/cuda.md.
const minGPUMessage = 32 << 10

// A Plan is a compiled program. Buffers pass between its stages in numbered registers, of which the first
// hold the program's parameters.
type Plan struct {
	backend    compute.Backend
	gpu        mem.Device // see Config.GPU
	parameters int
	registers  int
	stages     []*stage
	final      *stage
}

type stage struct {
	executable compute.Executable // nil on an idle rank without a GPU
	inputs     []int              // registers
	isLastUse  []bool             // by input
	sends      []*message         // the first outputs
	exports    []export           // the other outputs
}

// An export is a value that later stages use.
type export struct {
	value    *record.Value
	register int
}

// A message is the buffer of one AllReduce.
type message struct {
	encoding
	terms    []*record.Op // back to back, or each at the start of a block if they are quantized
	shared   bool         // there may be several terms
	size     int          // elements, including any padding after the terms
	register int
	host     any // a slice for the data, if the backend's buffer cannot be used in place
}

// An encoding says how the terms of a message travel.
type encoding struct {
	dtype     dtypes.DType
	quantized bool
}

// Compile compiles a program.
func Compile(backend compute.Backend, program *partition.Program, c Config) (*Plan, error) {
	n := len(program.Parameters)
	p := &planner{
		Plan:      &Plan{backend: backend, gpu: c.GPU, parameters: n, registers: n, final: &stage{}},
		config:    c,
		locations: map[*record.Op]location{},
		owners:    map[*record.Op]*stage{},
		exported:  map[*record.Value]int{},
	}

	p.schedule(program)
	if err := p.compileStages(program); err != nil {
		p.Finalize()
		return nil, err
	}
	p.findLastUses()
	return p.Plan, nil
}

// Undivided returns the plan of an executable that needs no communication. It does not take ownership.
func Undivided(executable compute.Executable, parameters int) *Plan {
	final := &stage{executable: executable}
	for register := range parameters {
		final.inputs = append(final.inputs, register)
		final.isLastUse = append(final.isLastUse, true)
	}
	return &Plan{parameters: parameters, registers: parameters, final: final}
}

// Finalize frees the executables.
func (p *Plan) Finalize() {
	for _, st := range slices.Concat(p.stages, []*stage{p.final}) {
		if st.executable != nil {
			st.executable.Finalize()
		}
	}
}

type planner struct {
	*Plan
	config    Config
	locations map[*record.Op]location // of the sums
	owners    map[*record.Op]*stage   // the stage that computes each operation
	exported  map[*record.Value]int   // the registers of exports
}

type location struct {
	message *message
	offset  int // elements
}

// schedule divides the sums among the stages. The outcome must be the same on all ranks, so it depends
// only on the order, the shapes and the dependencies of the sums.
func (p *planner) schedule(program *partition.Program) {
	rounds := roundsOf(program)
	awaited := awaitedSums(program)

	// A sum's round is the length of the longest chain of sums that ends with it. Within a round, start with the
	// awaited sums, which later stages need before they can run, such as batch statistics.
	priority := func(t partition.Term) int {
		if awaited[t.Op] {
			return 0
		}
		return 1
	}
	compare := func(x, y partition.Term) int {
		return cmp.Or(cmp.Compare(rounds[x.Op], rounds[y.Op]), cmp.Compare(priority(x), priority(y)))
	}
	terms := slices.Clone(program.Sums)
	slices.SortStableFunc(terms, compare)

	// The awaited sums of a round share a stage. The others fill buckets, across rounds.
	var bucket []partition.Term
	bucketBytes := 0
	for len(terms) > 0 {
		t := terms[0]
		if awaited[t.Op] {
			n := 1
			for n < len(terms) && compare(terms[n], t) == 0 {
				n++
			}
			p.addStage(terms[:n], false) // never compressed
			terms = terms[n:]
			continue
		}

		bucket = append(bucket, t)
		bucketBytes += int(t.Op.Outputs[0].Shape.ByteSize())
		terms = terms[1:]
		if bucketBytes >= p.config.BucketBytes {
			p.addBucket(bucket)
			bucket = nil
			bucketBytes = 0
		}
	}
	if bucket != nil {
		p.addBucket(bucket)
	}
}

// roundsOf returns, for each operation, the largest number of sums on a path that ends with it.
func roundsOf(program *partition.Program) map[*record.Op]int {
	rounds := map[*record.Op]int{}
	for _, o := range program.Ops {
		for _, v := range o.Inputs {
			rounds[o] = max(rounds[o], rounds[v.Op])
		}
		if o.Name == partition.Sum {
			rounds[o]++
		}
	}
	return rounds
}

// awaitedSums returns the operations on which some sum depends. A sum is in this set only if another sum needs
// its result. The sums that are not in it are needed only by the final stage.
func awaitedSums(program *partition.Program) map[*record.Op]bool {
	feedsSum := map[*record.Op]bool{}
	for _, o := range slices.Backward(program.Ops) {
		if feedsSum[o] || o.Name == partition.Sum {
			for _, v := range o.Inputs {
				feedsSum[v.Op] = true
			}
		}
	}
	return feedsSum
}

// addBucket adds a stage for sums that only the final stage needs.
func (p *planner) addBucket(terms []partition.Term) {
	st := p.addStage(terms, true)
	if !p.config.SomeGPU {
		return
	}

	// Do not pad a message that holds only scalars, such as losses and counts. It is faster with the algorithms
	// for short messages.
	isArray := func(o *record.Op) bool { return !o.Outputs[0].Shape.IsScalar() }
	for _, m := range st.sends {
		if m.dtype.IsFloat() && slices.ContainsFunc(m.terms, isArray) {
			m.size = max(m.size, minGPUMessage/m.dtype.Size())
		}
	}
}

// addStage adds a stage that sends the terms. compress allows the encodings that lose precision.
func (p *planner) addStage(terms []partition.Term, compress bool) *stage {
	st := &stage{}
	p.stages = append(p.stages, st)

	for _, t := range terms {
		shape := t.Op.Outputs[0].Shape
		e := encoding{dtype: shape.DType}
		if compress && e.dtype.IsFloat() && !t.Exact && !shape.IsScalar() { // a loss keeps its precision
			e = p.config.compressed(e.dtype)
		}

		isLarge := int(shape.ByteSize()) >= p.config.BucketBytes
		m := p.messageFor(st, e, isLarge && !p.config.SomeGPU)
		if e.quantized { // a term with small values must not share a scale with one that has large values
			blocks := (m.size + reduce.BlockElements - 1) / reduce.BlockElements
			m.size = blocks * reduce.BlockElements
		}
		p.locations[t.Op] = location{message: m, offset: m.size}
		m.terms = append(m.terms, t.Op)
		m.size += shape.Size()
		p.require(st, t.Op.Inputs[0])
	}
	return st
}

// compressed returns the encoding of gradients of a floating-point type.
func (c *Config) compressed(dtype dtypes.DType) encoding {
	switch {
	case c.BFloat16:
		dtype = dtypes.BFloat16
	case c.Quantized:
		dtype = dtypes.Float32
	}
	return encoding{dtype: dtype, quantized: c.Quantized}
}

// messageFor returns the message of st that takes a term. Small terms share one for each encoding.
// A large term gets its own, because packing it would copy it, which on a CPU costs more than another
// collective.
func (p *planner) messageFor(st *stage, e encoding, isLarge bool) *message {
	for _, m := range st.sends {
		if m.shared && m.encoding == e && !isLarge {
			return m
		}
	}

	m := &message{encoding: e, shared: !isLarge, register: p.newRegister()}
	st.sends = append(st.sends, m)
	return m
}

func (p *planner) newRegister() int {
	p.registers++
	return p.registers - 1
}

// isFree reports whether a compiler can usually merge o into its users. Each stage repeats such
// operations, because passing their results on would materialize them.
func isFree(o *record.Op) bool {
	switch o.Name {
	case "Constant", "Iota", "BroadcastInDim", "Reshape", "Transpose", "Identity":
		return true
	}
	return false
}

// require assigns to st the operations that v depends on and that no earlier stage computes.
func (p *planner) require(st *stage, v *record.Value) {
	o := v.Op
	if o == nil || o.Name == partition.Sum {
		return // a parameter or a sum is in a register already
	}

	owner := p.owners[o]
	switch {
	case owner == st: // visited
	case owner == nil || isFree(o):
		p.owners[o] = st
		for _, input := range o.Inputs {
			p.require(st, input)
		}
	default: // an earlier stage computes v, and has to pass it on
		if _, found := p.exported[v]; !found {
			p.exported[v] = p.newRegister()
			owner.exports = append(owner.exports, export{value: v, register: p.exported[v]})
		}
	}
}

func (p *planner) compileStages(program *partition.Program) error {
	for i, st := range p.stages {
		if p.config.Idle {
			st.exports = nil
			if p.gpu == nil {
				continue // the zeros come from host memory
			}
		}

		b := p.newStageBuilder(st, fmt.Sprintf("%s stage %d", program.Builder().Name(), i))
		var outputs []compute.Value
		for _, m := range st.sends {
			outputs = append(outputs, b.pack(m))
		}
		for _, e := range st.exports {
			outputs = append(outputs, b.value(e.value))
		}
		if err := b.compile(outputs); err != nil {
			return err
		}
	}

	b := p.newStageBuilder(p.final, program.Builder().Name()+" final stage")
	var outputs []compute.Value
	for _, v := range program.Results {
		outputs = append(outputs, b.value(v))
	}
	return b.compile(outputs)
}

func (p *planner) findLastUses() {
	usedLater := map[int]bool{}
	for _, st := range slices.Backward(slices.Concat(p.stages, []*stage{p.final})) {
		for _, register := range st.inputs {
			st.isLastUse = append(st.isLastUse, !usedLater[register])
			usedLater[register] = true
		}
	}
}

// A stageBuilder copies the operations of one stage into a graph of the backend.
type stageBuilder struct {
	record.Expr
	*planner
	builder  compute.Builder
	stage    *stage
	copies   map[*record.Value]compute.Value
	messages map[*message]compute.Value
}

func (p *planner) newStageBuilder(st *stage, name string) *stageBuilder {
	builder := p.backend.Builder(name)
	return &stageBuilder{
		Expr:     record.Expr{F: builder.Main()},
		planner:  p,
		builder:  builder,
		stage:    st,
		copies:   map[*record.Value]compute.Value{},
		messages: map[*message]compute.Value{},
	}
}

// value returns the copy of v, and adds whatever it needs.
func (b *stageBuilder) value(v *record.Value) compute.Value {
	if x, found := b.copies[v]; found {
		return x
	}

	switch o := v.Op; {
	case o == nil: // a parameter, whose index is also its register
		b.copies[v] = b.input(v.Index, v.Shape)
	case o.Name == partition.Sum:
		b.copies[v] = b.unpack(o)
	case b.computes(o):
		var inputs []compute.Value
		for _, input := range o.Inputs {
			inputs = append(inputs, b.value(input))
		}
		for i, output := range b.Apply(o, inputs) {
			b.copies[o.Outputs[i]] = output
		}
	default: // see require
		b.copies[v] = b.input(b.exported[v], v.Shape)
	}
	return b.copies[v]
}

// computes reports whether the stage runs o, rather than receiving its result.
//
// The final stage takes no results from earlier stages except the sums, and recomputes whatever else it needs
// from the variables. The earlier stages differ between ranks that have different numbers of rows, so a
// compiler may round even their whole values differently. If the update used those values, the ranks' weights
// would drift apart.
func (b *stageBuilder) computes(o *record.Op) bool {
	return b.stage == b.final || b.owners[o] == b.stage || isFree(o)
}

func (b *stageBuilder) input(register int, shape shapes.Shape) compute.Value {
	b.stage.inputs = append(b.stage.inputs, register)
	return b.Check(b.F.Parameter(fmt.Sprint("register", register), shape, nil))
}

// pack returns the contents of m.
func (b *stageBuilder) pack(m *message) compute.Value {
	// An idle rank with a GPU computes its zeros in a stage instead of uploading them. An upload may return before
	// it is complete, so the AllReduce could read the buffer too early. Execute waits for the device.
	if b.config.Idle {
		return b.Broadcast(b.Scalar(m.dtype, 0), shapes.Make(m.dtype, m.size))
	}

	var parts []compute.Value
	end := 0 // of the parts, in elements
	padTo := func(offset int) {
		if offset > end {
			parts = append(parts, b.Broadcast(b.Scalar(m.dtype, 0), shapes.Make(m.dtype, offset-end)))
		}
	}
	for _, o := range m.terms {
		term := o.Inputs[0]
		offset := b.locations[o].offset
		padTo(offset)
		parts = append(parts, b.Convert(b.Reshape(b.value(term), term.Shape.Size()), m.dtype))
		end = offset + term.Shape.Size()
	}
	padTo(m.size)
	return b.Concatenate(parts)
}

// unpack returns the result of a sum.
func (b *stageBuilder) unpack(sum *record.Op) compute.Value {
	at := b.locations[sum]
	m := at.message
	if _, found := b.messages[m]; !found {
		b.messages[m] = b.input(m.register, shapes.Make(m.dtype, m.size))
	}

	shape := sum.Outputs[0].Shape
	flat := b.Slice(b.messages[m], 0, at.offset, at.offset+shape.Size())
	return b.Reshape(b.Convert(flat, shape.DType), shape.Dimensions...)
}

// makeDistinct replaces each repeated output with an Identity of it. A backend may merge equal operations into
// one value, and yet require all outputs to be distinct values. It may also merge the new Identity with an
// earlier one, so makeDistinct repeats until the value is new.
func (b *stageBuilder) makeDistinct(outputs []compute.Value) {
	seen := map[compute.Value]bool{}
	for i := 0; i < len(outputs) && b.Err == nil; i++ {
		for seen[outputs[i]] {
			copied := b.Check(b.F.Identity(outputs[i]))
			if copied == outputs[i] { // XLA, which accepts duplicates
				break
			}
			outputs[i] = copied
		}
		seen[outputs[i]] = true
	}
}

// compile sets the executable of the stage.
func (b *stageBuilder) compile(outputs []compute.Value) error {
	b.makeDistinct(outputs)

	err := b.Err
	if err == nil {
		err = b.F.Return(outputs, nil)
	}
	if err == nil {
		b.stage.executable, err = b.builder.Compile()
	}
	if err != nil {
		return fmt.Errorf("compile %s: %w", b.builder.Name(), err)
	}
	return nil
}
