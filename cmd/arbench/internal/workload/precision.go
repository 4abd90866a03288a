package workload

import (
	"errors"

	"github.com/ringo-ccl/ringo/reduce"
)

// Precision selects a form of Ringo's operators that sends fewer bytes. The zero value selects the default form.
type Precision string

// The precisions, which have the names of their flags.
const (
	Narrow    Precision = "narrow"
	Quantized Precision = "quantized"
)

// Apply returns op in that form.
func (p Precision) Apply(op reduce.Op) (reduce.Op, error) {
	switch p {
	case Narrow:
		return op.Narrow(), nil
	case Quantized:
		// bench/peers/baseline.sh also builds this package with versions of the library that lack the method.
		quantizer, ok := any(op).(interface{ Quantized() reduce.Op })
		if !ok {
			return op, errors.New("this version of Ringo has no quantized sums")
		}
		return quantizer.Quantized(), nil
	}
	return op, nil
}
