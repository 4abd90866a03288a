package staged

import (
	"cmp"
	"context"
	"reflect"
	"runtime"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Run is one execution of a plan. Call Sum, then Finish if Sum has succeeded on all ranks, and in any case
// Close. A plan can have only one run at a time.
type Run struct {
	plan      *Plan
	device    compute.DeviceNum
	registers []compute.Buffer // nil before a buffer is produced and after it is donated
	pending   map[int]transfer // by register
}

// A transfer is an AllReduce in progress.
type transfer struct {
	message *message
	work    *allreduce.Work
}

// Start returns a run with the given buffers for the program's parameters. On an idle rank, those with
// rows may be nil.
func (p *Plan) Start(parameters []compute.Buffer, device compute.DeviceNum) *Run {
	r := &Run{plan: p, device: device, registers: make([]compute.Buffer, p.registers), pending: map[int]transfer{}}
	copy(r.registers, parameters)
	return r
}

// Sum runs all stages but the final one, and waits for their collectives. It leaves the parameters intact.
func (r *Run) Sum(ctx context.Context, g *allreduce.Group) error {
	var err error
	for _, st := range r.plan.stages {
		if err = r.runStage(ctx, g, st); err != nil {
			break
		}
	}

	// After a local error, the other ranks complete the collectives that this one has started. Wait for
	// them in any case, because they are using the buffers.
	for register := range r.registers {
		err = cmp.Or(err, r.await(ctx, register))
	}
	return err
}

func (r *Run) runStage(ctx context.Context, g *allreduce.Group, st *stage) error {
	if st.executable != nil {
		for _, register := range st.inputs {
			if err := r.await(ctx, register); err != nil {
				return err
			}
		}

		outputs, err := r.execute(st, nil)
		if err != nil {
			return err
		}
		for i, m := range st.sends {
			r.registers[m.register] = outputs[i]
		}
		for i, e := range st.exports {
			r.registers[e.register] = outputs[len(st.sends)+i]
		}
	}

	for _, m := range st.sends {
		if err := r.send(ctx, g, m); err != nil {
			return err
		}
	}
	// Let the goroutines of the AllReduce start. If all CPUs are busy with the next stage, they would otherwise
	// wait until the runtime preempts it.
	runtime.Gosched()
	return nil
}

// execute runs st. It donates each intermediate buffer that no later stage needs, which lets the backend reuse
// its memory. It donates a parameter only if donate is true for that parameter.
func (r *Run) execute(st *stage, donate []bool) ([]compute.Buffer, error) {
	inputs := make([]compute.Buffer, len(st.inputs))
	donated := make([]bool, len(st.inputs))
	for i, register := range st.inputs {
		inputs[i] = r.registers[register]

		isIntermediate := register >= r.plan.parameters
		mayDonate := isIntermediate || (donate != nil && donate[register])
		if st.isLastUse[i] && mayDonate {
			donated[i] = true
			r.registers[register] = nil
		}
	}
	return st.executable.Execute(inputs, donated, r.device)
}

var elementTypes = map[dtypes.DType]reduce.Type{
	dtypes.BFloat16:   reduce.TypeOf[reduce.BFloat16](),
	dtypes.Float32:    reduce.TypeOf[float32](),
	dtypes.Float64:    reduce.TypeOf[float64](),
	dtypes.Int64:      reduce.TypeOf[int64](),
	dtypes.Complex64:  reduce.TypeOf[complex64](),
	dtypes.Complex128: reduce.TypeOf[complex128](),
}

// send starts the AllReduce of m.
func (r *Run) send(ctx context.Context, g *allreduce.Group, m *message) error {
	data, err := r.contribution(m)
	if err != nil {
		return err
	}

	request := allreduce.AllReduceRequest[float32](nil, nil, reduce.Sum)
	request.Type = elementTypes[m.dtype]
	request.Src = data
	request.Dst = request.Src
	if m.dtype == dtypes.BFloat16 {
		request.Op = reduce.Sum.Narrow()
	}
	if m.quantized {
		request.Op = reduce.Sum.Quantized()
	}

	work, err := g.Start(ctx, request)
	if err != nil {
		return err
	}
	r.pending[m.register] = transfer{message: m, work: work}
	return nil
}

// contribution returns this rank's part of the sum of m, in memory that the AllReduce may overwrite.
func (r *Run) contribution(m *message) (mem.Memory, error) {
	if r.plan.gpu == nil {
		data, err := r.hostData(m)
		return mem.Bytes(data), err
	}

	address, err := Address(r.registers[m.register])
	if err != nil {
		return mem.Memory{}, err
	}
	return mem.At(r.plan.gpu, address, m.size*m.dtype.Size()), nil
}

// Address returns the address of a buffer in the memory of its device (PJRT_Buffer_UnsafePointer). It does not
// wait for the contents, and is valid until the buffer is donated or finalized.
func Address(buffer compute.Buffer) (uintptr, error) {
	flat, err := buffer.Data() // a slice whose elements the CPU may be unable to access
	if err != nil {
		return 0, err
	}
	return reflect.ValueOf(flat).Pointer(), nil
}

// hostData implements contribution without a GPU. It returns the memory of the buffer in m's register if
// possible. Otherwise it returns m.host, and the register is empty until await fills it.
func (r *Run) hostData(m *message) ([]byte, error) {
	buffer := r.registers[m.register]
	if buffer != nil && r.plan.backend.HasSharedBuffers() {
		flat, err := buffer.Data()
		if err != nil {
			return nil, err
		}
		return dtypes.UnsafeByteSliceFromAny(flat), nil
	}

	if m.host == nil {
		m.host = dtypes.MakeAnySlice(m.dtype, m.size)
	}
	data := dtypes.UnsafeByteSliceFromAny(m.host)
	if buffer == nil { // this rank is idle
		mem.Clear(data)
		return data, nil
	}

	r.registers[m.register] = nil
	return data, cmp.Or(buffer.ToFlatData(m.host), buffer.Finalize())
}

// await completes the transfer into a register, if there is one.
func (r *Run) await(ctx context.Context, register int) error {
	t, found := r.pending[register]
	if !found {
		return nil
	}
	delete(r.pending, register)

	// The operation itself honors ctx, and ends only once it has released the buffer.
	err := t.work.Wait(context.WithoutCancel(ctx))
	if err != nil || r.registers[register] != nil {
		return err
	}

	m := t.message
	r.registers[register], err = r.plan.backend.BufferFromFlatData(r.device, m.host, shapes.Make(m.dtype, m.size))
	return err
}

// Finish runs the final stage and returns the program's results. It consumes the parameters for which
// donate is true.
func (r *Run) Finish(donate []bool) ([]compute.Buffer, error) {
	outputs, err := r.execute(r.plan.final, donate)

	for register, donated := range donate {
		if unused := r.registers[register]; donated && unused != nil {
			_ = unused.Finalize() // the results do not depend on it
		}
	}
	return outputs, err
}

// Close frees the intermediate buffers that remain.
func (r *Run) Close() {
	for _, buffer := range r.registers[r.plan.parameters:] {
		if buffer != nil {
			_ = buffer.Finalize() // at worst, the garbage collector frees it
		}
	}
	clear(r.registers)
}
