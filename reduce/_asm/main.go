// Command _asm generates the vector kernels of package reduce. Run it with go generate in that
// package's directory.
//
// It uses avo: calling a function that is named after an instruction emits that instruction, and
// GP64, XMM and the like allocate virtual registers. As in Go assembly, the destination is the last
// operand.
package main

import (
	"flag"
	"slices"

	"github.com/mmcloughlin/avo/build"
)

func main() {
	flag.Parse()
	build.ConstraintExpr("amd64,!purego")
	avx2.emitAll()
	avx512.emitAll()
	emitBlockKernels()
	build.Generate()
}

// emitAll emits every function for one instruction set.
func (s isa) emitAll() {
	for _, f := range formats {
		for _, op := range steps {
			available := s == avx512 || !op.avx512Only
			if available && slices.Contains(op.formats, f.name) {
				s.emitPairwise(op, f)
			}
		}
		if f.quotient != nil {
			s.emitQuotient(f)
		}
		if f.sum != nil {
			s.emitSum(f)
		}
	}

	s.emitSum(wide)
	for _, c := range conversions {
		s.emitConvert(c.from, c.to)
	}
}
