package workload

import "github.com/ringo-ccl/ringo/reduce"

// Precision selects a form of Ringo's operators that sends fewer bytes. The zero value selects the default form.
type Precision string

// The precisions, which have the names of their flags.
const (
	Narrow    Precision = "narrow"
	Quantized Precision = "quantized"
)

// Apply returns op in that form.
func (p Precision) Apply(op reduce.Op) reduce.Op {
	switch p {
	case Narrow:
		return op.Narrow()
	case Quantized:
		return op.Quantized()
	}
	return op
}
