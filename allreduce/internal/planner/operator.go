package planner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/reduce"
)

var builtInOps = reduce.Ops()

// IsUserOp reports whether op calls a function of the user.
func IsUserOp(op reduce.Op) bool { return op.Valid() && !slices.Contains(builtInOps, op.Base()) }

// hasBuiltInName reports whether op is built in, or matches a built-in operator on another rank; see reduce.Func.
func hasBuiltInName(op reduce.Op) bool {
	name := op.Base().String()
	return slices.ContainsFunc(builtInOps, func(builtIn reduce.Op) bool { return builtIn.String() == name })
}

// isExact reports whether the order of the operands cannot affect the result. That holds only for built-in
// operators on integers and booleans. For floats, even the minimum depends on the order, which decides whose
// payload a NaN result has.
func isExact(op reduce.Op, typ reduce.Type) bool {
	integers := []reduce.Type{
		reduce.Bool, reduce.Int8, reduce.Int16, reduce.Int32, reduce.Int64, reduce.Uint8, reduce.Uint16, reduce.Uint32, reduce.Uint64,
	}
	return !IsUserOp(op) && slices.Contains(integers, op.Accumulator(typ))
}

// maxUnquantized is the size in bytes of the largest result that is not worth quantizing. It fits in one packet
// either way, and is probably a loss or another statistic. reduce.Op.Quantized documents it.
const maxUnquantized = 1 << 10

// wireType returns the type in which the calls with the given key send partial results.
func (p *Planner) wireType(key *templateKey) reduce.Type {
	q := &p.cfg.Query
	wireType := key.op.WireType(key.typ, q.Ranks)
	if wireType != reduce.Int8Block {
		return wireType
	}

	usesTransport := q.Ranks > 1 && (len(q.Hosts) > 1 || !q.Shared)
	if usesTransport && !key.short && !key.collective.Prefix() {
		return wireType
	}
	return key.op.Accumulator(key.typ)
}

// quantizedBytes returns an upper bound on the total size of the calls with the given key as reduce.Int8Block.
func quantizedBytes(key *templateKey, ranks int) int {
	partlyEmpty := 1
	if key.collective.HasBlocks() {
		partlyEmpty = ranks
	}
	full := key.bytes / key.typ.Size() / reduce.BlockElements
	return (full + partlyEmpty) * reduce.Int8Block.Size()
}

// setReducer sets the reducer and the wire datatype of t. Partial results and prescaled inputs are sent in wireType.
// Unless that is quantized, the result is thus rounded only once.
func (t *template) setReducer(op reduce.Op, wireType reduce.Type) error {
	typ := t.key.typ
	var err error
	t.reducer, err = op.Reducer(typ)
	if err != nil {
		return err
	}

	convertsInputs := t.key.prescaled || wireType == reduce.Int8Block
	needsWire := convertsInputs || (wireType != typ && t.program.Schedule.SendsPartialResults())
	if !needsWire {
		return nil
	}

	// The inputs are scaled when they are converted, so the job on the wire only has to combine them.
	onWire, err := op.Unscaled().Narrow().Reducer(wireType)
	if err != nil {
		return err
	}
	t.wire = &job.Wire{From: typ, To: wireType, Job: &job.Job{Reducer: onWire}}
	return nil
}
