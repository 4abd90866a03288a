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
// and wrap around.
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
		fillFloats(p, mem.SliceOf[reduce.Float16](dst), rank, first,
			func(v float64) reduce.Float16 { return reduce.NewFloat16(float32(v)) })
	case reduce.BF16:
		fillFloats(p, mem.SliceOf[reduce.BFloat16](dst), rank, first,
			func(v float64) reduce.BFloat16 { return reduce.NewBFloat16(float32(v)) })
	case reduce.Float32:
		fillFloats(p, mem.SliceOf[float32](dst), rank, first, func(v float64) float32 { return float32(v) })
	case reduce.Float64:
		fillFloats(p, mem.SliceOf[float64](dst), rank, first, func(v float64) float64 { return v })
	case reduce.Complex64:
		fillComplex(p, mem.SliceOf[complex64](dst), rank, first)
	case reduce.Complex128:
		fillComplex(p, mem.SliceOf[complex128](dst), rank, first)
	default:
		p.fillIntegers(dst, rank, first)
	}
}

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
	mask, odd, bias := ^T(0), T(0), p.bias()
	if p.typ == reduce.Bool {
		mask = 1
	}
	if p.op.Base() == reduce.Prod { // even factors would soon make the product 0
		odd = 1
	}
	for i := range dst {
		dst[i] = (T(bias.apply(p.bits(rank, first+i)>>8)) | odd) & mask
	}
}

// bias skews the bits of random words toward 1 or 0.
type bias struct {
	extraWords int // number of additional random words to OR or AND in
	ones       bool
}

// bias returns the bias for p's operator. With unbiased bits, AND and OR over many ranks saturate,
// and a missing input would go undetected.
func (p pattern) bias() bias {
	b := bias{extraWords: bits.Len(uint(p.ranks)) - 1}
	isBool := p.typ == reduce.Bool
	switch {
	case p.op == reduce.And, p.op == reduce.Min && isBool:
		b.ones = true
	case p.op == reduce.Or, p.op == reduce.Max && isBool:
	default:
		return bias{}
	}
	return b
}

func (b bias) apply(word uint64) uint64 {
	for next := word; b.extraWords > 0; b.extraWords-- {
		next = mix(next)
		if b.ones {
			word |= next
		} else {
			word &= next
		}
	}
	return word
}

// fillComplex is fill for complex types. For products, rank 0 holds a multiple of 1+2i, which the
// other ranks scale by a power of two and rotate by a multiple of 90 degrees. The result is exact
// and has no zero part, whose sign would depend on the reduction order.
func fillComplex[T complex64 | complex128](p pattern, dst []T, rank, first int) {
	p.typ = p.typ.Component()
	for i := range dst {
		switch k := first + i; {
		case p.op.Base() != reduce.Prod:
			dst[i] = T(complex(p.integer(rank, 2*k), p.integer(rank, 2*k+1)))
		case rank == 0:
			dst[i] = T(complex(p.power(rank, k), 2*p.power(rank, k)))
		case p.bits(rank, k)&1 == 0:
			dst[i] = T(complex(p.power(rank, k), 0))
		default:
			dst[i] = T(complex(0, p.power(rank, k)))
		}
	}
}

func fillFloats[T any](p pattern, dst []T, rank, first int, from func(float64) T) {
	value := p.integer
	if p.op.Base() == reduce.Prod {
		value = p.power
	}
	for i := range dst {
		dst[i] = from(value(rank, first+i))
	}
}

// integer returns an integer small enough that the sum over all ranks is exactly representable. It
// is also used for min and max.
func (p pattern) integer(rank, i int) float64 {
	largest := max(1, exactIntegers(p.typ)/p.ranks)
	span := uint64(2*largest + 1)
	return float64(p.bits(rank, i)>>16%span) - float64(largest)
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
	h := p.bits(rank, i)
	exponent := 0
	if slot := (uint64(rank) + mix(p.seed^uint64(i))) % uint64(p.ranks); slot < 8 {
		exponent = 1 - int(h>>20&1)*2
	}
	return math.Ldexp(1-float64(h>>21&1)*2, exponent)
}

// bits returns 64 pseudorandom bits for element i of rank.
func (p pattern) bits(rank, i int) uint64 {
	return mix(mix(p.seed+uint64(rank)*0x9e3779b97f4a7c15) ^ uint64(i))
}

// mix is the finalizer of the SplitMix64 generator (Steele, Lea and Flood, "Fast
// splittable pseudorandom number generators", 2014).
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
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
	if unused := 64 - 8*len(b); strings.HasPrefix(p.typ.String(), "int") {
		return int64(value<<unused) >> unused
	}
	return value
}
