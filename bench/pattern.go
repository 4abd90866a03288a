package bench

import (
	"fmt"
	"math"
	"math/bits"
	"strings"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// period is the number of elements after which the input repeats. It is prime so that swapped
// chunks are detected, and small enough for every rank to compute one period of the expected result
// quickly.
const period = 262139

// pattern generates the input of one collective call. It is deterministic, so each rank can compute
// all inputs and the expected result locally.
//
// Floating-point values are chosen so that partial results are exact in any order and in every
// type: for sums of up to 256 ranks, and for products of any number. Integers use their full range
// and wrap around. Quantized sums are the exception; see quantized.go.
type pattern struct {
	typ   reduce.Type
	op    reduce.Op // zero for collectives that do not reduce
	ranks int
	seed  uint64
}

// fill writes rank's input to dst, starting at element first.
func (p pattern) fill(dst []byte, rank, first int) {
	switch p.typ {
	case reduce.F16:
		fillFloats(p, mem.SliceOf[reduce.Float16](dst), rank, first, toFloat16)
	case reduce.BF16:
		fillFloats(p, mem.SliceOf[reduce.BFloat16](dst), rank, first, toBFloat16)
	case reduce.Float32:
		fillFloats(p, mem.SliceOf[float32](dst), rank, first, toFloat32)
	case reduce.Float64:
		fillFloats(p, mem.SliceOf[float64](dst), rank, first, toFloat64)
	case reduce.Complex64:
		fillComplex(p, mem.SliceOf[complex64](dst), rank, first)
	case reduce.Complex128:
		fillComplex(p, mem.SliceOf[complex128](dst), rank, first)
	default:
		p.fillIntegers(dst, rank, first)
	}
}

func toFloat16(v float64) reduce.Float16   { return reduce.NewFloat16(float32(v)) }
func toBFloat16(v float64) reduce.BFloat16 { return reduce.NewBFloat16(float32(v)) }
func toFloat32(v float64) float32          { return float32(v) }
func toFloat64(v float64) float64          { return v }

// fillIntegers implements fill for integer and boolean types.
func (p pattern) fillIntegers(dst []byte, rank, first int) {
	switch p.typ.Size() {
	case 1:
		fillWords(p, mem.SliceOf[uint8](dst), rank, first)
	case 2:
		fillWords(p, mem.SliceOf[uint16](dst), rank, first)
	case 4:
		fillWords(p, mem.SliceOf[uint32](dst), rank, first)
	case 8:
		fillWords(p, mem.SliceOf[uint64](dst), rank, first)
	}
}

func fillWords[T uint8 | uint16 | uint32 | uint64](p pattern, dst []T, rank, first int) {
	mask := ^T(0)
	if p.typ == reduce.Bool {
		mask = 1
	}
	var odd T
	if p.isProduct() { // even factors would soon make the product 0
		odd = 1
	}

	bias := p.bias()
	for i := range dst {
		word := bias.apply(p.bits(rank, first+i) >> 8)
		dst[i] = (T(word) | odd) & mask
	}
}

func (p pattern) isProduct() bool { return p.op.Base() == reduce.Prod }

// bias skews the bits of random words toward 1 or 0.
type bias struct {
	extraWords int // number of additional random words to OR or AND in
	ones       bool
}

// bias returns the bias for p's operator. With unbiased bits, AND and OR over many ranks saturate,
// and a missing input would go undetected.
func (p pattern) bias() bias {
	isBool := p.typ == reduce.Bool
	isAnd := p.op == reduce.And || p.op == reduce.Min && isBool
	isOr := p.op == reduce.Or || p.op == reduce.Max && isBool
	if !isAnd && !isOr {
		return bias{}
	}

	// Each extra word halves the probability of the bit value that decides the result, so with
	// log2(ranks) of them, a bit has that value on about one rank at most.
	return bias{extraWords: bits.Len(uint(p.ranks)) - 1, ones: isAnd}
}

func (b bias) apply(word uint64) uint64 {
	extra := word
	for range b.extraWords {
		extra = mix(extra)
		if b.ones {
			word |= extra
		} else {
			word &= extra
		}
	}
	return word
}

// fillComplex is fill for complex types.
func fillComplex[T complex64 | complex128](p pattern, dst []T, rank, first int) {
	p.typ = p.typ.Component()
	value := p.complexInteger
	if p.isProduct() {
		value = p.complexFactor
	}
	for i := range dst {
		dst[i] = T(value(rank, first+i))
	}
}

func (p pattern) complexInteger(rank, i int) complex128 {
	return complex(p.integer(rank, 2*i), p.integer(rank, 2*i+1))
}

// complexFactor returns element i of a product. Rank 0 holds a multiple of 1+2i, which the other ranks
// scale by a power of two and rotate by a multiple of 90 degrees. The result is exact and has no zero
// part, whose sign would depend on the reduction order.
func (p pattern) complexFactor(rank, i int) complex128 {
	scale := p.power(rank, i)
	switch {
	case rank == 0:
		return complex(scale, 2*scale)
	case p.bits(rank, i)&1 == 0:
		return complex(scale, 0)
	}
	return complex(0, scale)
}

func fillFloats[T any](p pattern, dst []T, rank, first int, convert func(float64) T) {
	value := p.integer
	if p.isProduct() {
		value = p.power
	} else if p.isApproximate() {
		value = p.normal
	}
	for i := range dst {
		dst[i] = convert(value(rank, first+i))
	}
}

// integer returns an integer small enough that the sum over all ranks is exactly representable. It
// is also used for min and max.
func (p pattern) integer(rank, i int) float64 {
	largest := max(1, exactIntegers(p.typ)/p.ranks)
	choices := uint64(2*largest + 1) // from -largest to largest
	random := p.bits(rank, i) >> 16
	return float64(random%choices) - float64(largest)
}

// exactIntegers returns a bound up to which t represents every integer exactly.
func exactIntegers(t reduce.Type) int {
	switch t {
	case reduce.BF16:
		return 1 << 8
	case reduce.F16:
		return 1 << 11
	case reduce.Float32:
		return 1 << 24
	}
	return 1 << 50
}

// power returns ±1, ±2 or ±1/2. At each index at most eight ranks, which vary with the index, have
// a magnitude other than 1, so every product has a magnitude between 2^-8 and 2^8.
func (p pattern) power(rank, i int) float64 {
	const scalingRanks = 8
	random := p.bits(rank, i)

	// All ranks compute the same rotation, so their positions are distinct.
	rotation := mix(p.seed ^ uint64(i))
	position := (uint64(rank) + rotation) % uint64(p.ranks)
	exponent := 0
	if position < scalingRanks {
		exponent = signOfBit(random, 20)
	}
	return math.Ldexp(float64(signOfBit(random, 21)), exponent)
}

// signOfBit returns 1 if the given bit of word is clear, and -1 if it is set.
func signOfBit(word uint64, bit int) int { return 1 - 2*int(word>>bit&1) }

// golden is the increment of the SplitMix64 generator: 2^64 divided by the golden ratio.
const golden = 0x9e3779b97f4a7c15

// bits returns 64 pseudorandom bits for element i of rank.
func (p pattern) bits(rank, i int) uint64 {
	rankSeed := mix(p.seed + uint64(rank)*golden)
	return mix(rankSeed ^ uint64(i))
}

// mix is the finalizer of the SplitMix64 generator (Steele, Lea and Flood, "Fast
// splittable pseudorandom number generators", 2014).
func mix(x uint64) uint64 {
	x += golden
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// format returns the value and raw bytes of the single element in b.
func (p pattern) format(b []byte) string {
	var value any
	switch p.typ {
	case reduce.F16:
		value = mem.SliceOf[reduce.Float16](b)[0].Float32()
	case reduce.BF16:
		value = mem.SliceOf[reduce.BFloat16](b)[0].Float32()
	case reduce.Float32:
		value = mem.SliceOf[float32](b)[0]
	case reduce.Float64:
		value = mem.SliceOf[float64](b)[0]
	case reduce.Complex64:
		value = mem.SliceOf[complex64](b)[0]
	case reduce.Complex128:
		value = mem.SliceOf[complex128](b)[0]
	default:
		value = p.decodeInteger(b)
	}
	return fmt.Sprintf("%v (bytes %x)", value, b)
}

// decodeInteger returns the single element in b as an int64 or uint64.
func (p pattern) decodeInteger(b []byte) any {
	var value uint64
	switch len(b) {
	case 1:
		value = uint64(b[0])
	case 2:
		value = uint64(mem.SliceOf[uint16](b)[0])
	case 4:
		value = uint64(mem.SliceOf[uint32](b)[0])
	case 8:
		value = mem.SliceOf[uint64](b)[0]
	}
	if !isSigned(p.typ) {
		return value
	}

	unusedBits := 64 - 8*len(b)
	return int64(value<<unusedBits) >> unusedBits // extends the sign
}

// isSigned reports whether t is a signed integer type.
func isSigned(t reduce.Type) bool {
	return strings.HasPrefix(t.String(), "int")
}
