package main

import (
	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// step is one pairwise operation on registers.
type step struct {
	name       string
	formats    []string
	avx512Only bool       // has no AVX2 equivalent
	exact      bool       // the result is one of the operands: no rounding
	constants  []Constant // broadcast before the loop
	emit       emitFunc
}

// An emitFunc emits x ∘ y and returns the register that holds the result. It may overwrite x. y is
// a register or a memory operand.
type emitFunc func(s isa, consts constants, x reg.VecVirtual, y Op) reg.VecVirtual

// The formats whose lanes are float32 and float64.
var (
	single = []string{"Float32", "F16", "BF16"}
	double = []string{"Float64"}
)

// The canonical quiet NaNs that min and max return.
const (
	nan32 = U32(0x7fc00000)
	nan64 = U64(0x7ff8000000000000)
)

var steps = []step{
	{name: "sum", formats: single, emit: plain(VADDPS)},
	{name: "sum", formats: double, emit: plain(VADDPD)},
	{name: "prod", formats: single, emit: plain(VMULPS)},
	{name: "prod", formats: double, emit: plain(VMULPD)},
	{name: "min", formats: single, exact: true, constants: []Constant{nan32}, emit: extreme32(VMINPS, VORPS, rangeMin)},
	{name: "max", formats: single, exact: true, constants: []Constant{nan32}, emit: extreme32(VMAXPS, VANDPS, rangeMax)},
	{name: "min", formats: double, exact: true, constants: []Constant{nan64}, emit: extreme64(VMINPD, VORPD, rangeMin)},
	{name: "max", formats: double, exact: true, constants: []Constant{nan64}, emit: extreme64(VMAXPD, VANDPD, rangeMax)},

	// Two's complement sums and products do not depend on the sign.
	{name: "sum", formats: []string{"Int8"}, emit: plain(VPADDB)},
	{name: "sum", formats: []string{"Int16"}, emit: plain(VPADDW)},
	{name: "sum", formats: []string{"Int32"}, emit: plain(VPADDD)},
	{name: "sum", formats: []string{"Int64"}, emit: plain(VPADDQ)},
	{name: "prod", formats: []string{"Int16"}, emit: plain(VPMULLW)},
	{name: "prod", formats: []string{"Int32"}, emit: plain(VPMULLD)},
	{name: "prod", formats: []string{"Int64"}, avx512Only: true, emit: plain(VPMULLQ)},
	{name: "min", formats: []string{"Int8"}, emit: plain(VPMINSB)},
	{name: "max", formats: []string{"Int8"}, emit: plain(VPMAXSB)},
	{name: "min", formats: []string{"Uint8"}, emit: plain(VPMINUB)},
	{name: "max", formats: []string{"Uint8"}, emit: plain(VPMAXUB)},
	{name: "min", formats: []string{"Int16"}, emit: plain(VPMINSW)},
	{name: "max", formats: []string{"Int16"}, emit: plain(VPMAXSW)},
	{name: "min", formats: []string{"Uint16"}, emit: plain(VPMINUW)},
	{name: "max", formats: []string{"Uint16"}, emit: plain(VPMAXUW)},
	{name: "min", formats: []string{"Int32"}, emit: plain(VPMINSD)},
	{name: "max", formats: []string{"Int32"}, emit: plain(VPMAXSD)},
	{name: "min", formats: []string{"Uint32"}, emit: plain(VPMINUD)},
	{name: "max", formats: []string{"Uint32"}, emit: plain(VPMAXUD)},
	{name: "min", formats: []string{"Int64"}, avx512Only: true, emit: plain(VPMINSQ)},
	{name: "max", formats: []string{"Int64"}, avx512Only: true, emit: plain(VPMAXSQ)},
	{name: "min", formats: []string{"Uint64"}, avx512Only: true, emit: plain(VPMINUQ)},
	{name: "max", formats: []string{"Uint64"}, avx512Only: true, emit: plain(VPMAXUQ)},

	// Bitwise operations do not depend on the element type.
	{name: "and", formats: []string{"Bits"}, emit: plain(VANDPS)},
	{name: "or", formats: []string{"Bits"}, emit: plain(VORPS)},
	{name: "xor", formats: []string{"Bits"}, emit: plain(VXORPS)},
}

// plain returns an emit function for a single instruction.
func plain(instruction func(ops ...Op)) emitFunc {
	return func(_ isa, _ constants, x reg.VecVirtual, y Op) reg.VecVirtual {
		instruction(y, x, x)
		return x
	}
}

// Immediates of VRANGE: minimum or maximum with the sign of the result, which
// orders -0 below +0.
const (
	rangeMin = U8(0b0100)
	rangeMax = U8(0b0101)
)

// extreme32 returns an emit function for min or max of float32 lanes. VMIN and VMAX return their
// second operand when both are zero, so the AVX2 code computes both operand orders and merges the
// sign bits with join, which leaves other results unchanged: OR prefers -0, and AND prefers +0.
// AVX-512 needs only VRANGE with the immediate choice. NaNs are blended in last.
func extreme32(pick, join func(ops ...Op), choice U8) emitFunc {
	return func(s isa, consts constants, x reg.VecVirtual, y Op) reg.VecVirtual {
		y = register(s, y)
		if s == avx512 {
			nan := K()
			VCMPPS(unordered, y, x, nan)
			VRANGEPS(choice, y, x, x)
			VMOVAPS(consts[nan32], nan, x)
			return x
		}

		r := s.vector()
		nan := s.vector()
		VCMPPS(unordered, y, x, nan)
		pick(y, x, r)
		pick(x, y, x)
		join(x, r, r)
		VBLENDVPS(nan, consts[nan32], r, r)
		return r
	}
}

// extreme64 is extreme32 for float64 lanes.
func extreme64(pick, join func(ops ...Op), choice U8) emitFunc {
	return func(s isa, consts constants, x reg.VecVirtual, y Op) reg.VecVirtual {
		y = register(s, y)
		if s == avx512 {
			nan := K()
			VCMPPD(unordered, y, x, nan)
			VRANGEPD(choice, y, x, x)
			VMOVAPD(consts[nan64], nan, x)
			return x
		}

		r := s.vector()
		nan := s.vector()
		VCMPPD(unordered, y, x, nan)
		pick(y, x, r)
		pick(x, y, x)
		join(x, r, r)
		VBLENDVPD(nan, consts[nan64], r, r)
		return r
	}
}

// register loads y into a register if it is a memory operand.
func register(s isa, y Op) Op {
	if m, ok := y.(Mem); ok {
		return loadFull(s, m)
	}
	return y
}
