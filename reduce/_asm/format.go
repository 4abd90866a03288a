package main

import (
	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// format describes how an element type is represented in memory and in a register.
type format struct {
	name      string
	narrow    bool       // half as wide in memory as in a register
	constants []Constant // needed to store rounded results
	load      func(s isa, m Mem) reg.VecVirtual

	// store may overwrite v. exact promises that v needs no rounding.
	store func(s isa, consts constants, v reg.VecVirtual, m Mem, exact bool)

	sum      func(ops ...Op) // lane-wise addition for emitSum, nil for integers
	quotient func(ops ...Op) // lane-wise division, nil for integers
	divisor  string          // Go type of the divisor of quotient
}

// mayRound is the argument exact of format.store for an arbitrary value.
const mayRound = false

var formats = []format{
	{name: "Int8", load: loadFull, store: storeFull},
	{name: "Uint8", load: loadFull, store: storeFull},
	{name: "Int16", load: loadFull, store: storeFull},
	{name: "Uint16", load: loadFull, store: storeFull},
	{name: "Int32", load: loadFull, store: storeFull},
	{name: "Uint32", load: loadFull, store: storeFull},
	{name: "Int64", load: loadFull, store: storeFull},
	{name: "Uint64", load: loadFull, store: storeFull},
	float,
	{name: "Float64", load: loadFull, store: storeFull, sum: VADDPD, quotient: VDIVPD, divisor: "float64"},
	half,
	bfloat,
	{name: "Bits", load: loadFull, store: storeFull},
}

// Formats that are also used outside the formats list.
var (
	float = format{
		name:     "Float32",
		load:     loadFull,
		store:    storeFull,
		sum:      VADDPS,
		quotient: VDIVPS,
		divisor:  "float32",
	}
	half = format{
		name:     "F16",
		narrow:   true,
		load:     loadF16,
		store:    storeF16,
		sum:      VADDPS,
		quotient: VDIVPS,
		divisor:  "float32",
	}
	bfloat = format{
		name:      "BF16",
		narrow:    true,
		constants: []Constant{lowBit, belowMidpoint},
		load:      loadBF16,
		store:     storeBF16,
		sum:       VADDPS,
		quotient:  VDIVPS,
		divisor:   "float32",
	}
	// wide is float32 in memory and float64 in registers.
	wide = format{
		name:     "Wide",
		narrow:   true,
		load:     loadWide,
		store:    storeWide,
		sum:      VADDPD,
		quotient: VDIVPD,
		divisor:  "float64",
	}
)

// Constants for rounding float32 to bfloat16.
const (
	lowBit        = U32(1)
	belowMidpoint = U32(0x7fff)
)

// unordered is the comparison predicate "either operand is NaN".
const unordered = U8(3)

// bytes returns the number of bytes in memory that fill one register.
func (f format) bytes(s isa) int {
	if f.narrow {
		return s.width / 2
	}
	return s.width
}

// operand returns m as the second operand of an instruction, loading it first if it must be
// widened.
func (f format) operand(s isa, m Mem) Op {
	if f.narrow {
		return f.load(s, m)
	}
	return m
}

func loadFull(s isa, m Mem) reg.VecVirtual {
	v := s.vector()
	VMOVUPS(m, v)
	return v
}

func storeFull(_ isa, _ constants, v reg.VecVirtual, m Mem, _ bool) { VMOVUPS(v, m) }

func loadWide(s isa, m Mem) reg.VecVirtual {
	v := s.vector()
	VCVTPS2PD(m, v)
	return v
}

func storeWide(s isa, _ constants, v reg.VecVirtual, m Mem, _ bool) {
	if s == avx512 {
		VCVTPD2PS(v, s.half(v))
	} else {
		VCVTPD2PSY(v, s.half(v))
	}
	VMOVUPS(s.half(v), m)
}

func loadF16(s isa, m Mem) reg.VecVirtual {
	v := s.vector()
	VCVTPH2PS(m, v)
	return v
}

func storeF16(_ isa, _ constants, v reg.VecVirtual, m Mem, _ bool) {
	const nearestEven = U8(0)
	VCVTPS2PH(nearestEven, v, m)
}

// loadBF16 widens each element to a float32 by moving it to the high half of its lane.
func loadBF16(s isa, m Mem) reg.VecVirtual {
	v := s.vector()
	VPMOVZXWD(m, v)
	VPSLLD(U8(16), v, v)
	return v
}

// storeBF16 rounds v to nearest even and stores it. If exact is set, it only truncates. NaNs need
// no special case: arithmetic on widened bfloat16 values yields quiet NaNs whose low 16 bits are
// zero, so rounding does not carry.
func storeBF16(s isa, consts constants, v reg.VecVirtual, m Mem, exact bool) {
	if !exact {
		v = roundBF16(s, consts, v)
	}
	VPSRLD(U8(16), v, v)

	if s == avx512 {
		VPMOVDW(v, m)
		return
	}

	// AVX2 packs each 128-bit half separately, which leaves the results in quadwords 0 and 2.
	const quadwords0And2 = U8(0b10_00)
	VPACKUSDW(v, v, v)
	VPERMQ(quadwords0And2, v, v)
	VMOVDQU(s.half(v), m)
}

// roundBF16 adds the bias that makes truncating v to 16 bits round to nearest even. Like
// reduce.NewBFloat16, it computes v + 0x7fff + (v>>16)&1.
func roundBF16(s isa, consts constants, v reg.VecVirtual) reg.VecVirtual {
	r := s.vector()
	VPSRLD(U8(16), v, r)
	if s == avx512 {
		VPANDD(consts[lowBit], r, r)
	} else {
		VPAND(consts[lowBit], r, r)
	}
	VPADDD(consts[belowMidpoint], r, r)
	VPADDD(v, r, r)
	return r
}
