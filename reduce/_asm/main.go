// Command _asm generates the vector kernels of package reduce. Run it with go generate in that
// package's directory.
package main

import (
	"flag"
	"slices"

	"github.com/mmcloughlin/avo/build"
)

func main() {
	flag.Parse()
	build.ConstraintExpr("amd64,!purego")
	for _, set := range []isa{avx2, avx512} {
		for _, f := range formats {
			for _, s := range steps {
				if slices.Contains(s.formats, f.name) && (!s.avx512Only || set == avx512) {
					set.emitPairwise(s, f)
				}
			}
			if f.quotient != nil {
				set.emitQuotient(f)
			}
			if f.sum != nil {
				set.emitSum(f)
			}
		}
		set.emitSum(wide)
		for _, c := range conversions {
			set.emitConvert(c.from, c.to)
		}
	}
	build.Generate()
}
