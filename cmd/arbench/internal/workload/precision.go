package workload

import (
	"errors"

	"github.com/ringo-ccl/ringo/reduce"
)

// Precision selects a form of Ringo's operators that sends fewer bytes. At most one field may be set.
type Precision struct {
	Narrow    bool `json:",omitempty"`
	Quantized bool `json:",omitempty"`
}

// Name returns "narrow", "quantized", or "" for the default.
func (p Precision) Name() string {
	switch {
	case p.Narrow:
		return "narrow"
	case p.Quantized:
		return "quantized"
	}
	return ""
}

// Apply returns op in that form.
func (p Precision) Apply(op reduce.Op) (reduce.Op, error) {
	if p.Narrow {
		return op.Narrow(), nil
	}
	if !p.Quantized {
		return op, nil
	}

	// bench/peers/baseline.sh also builds this package with versions of the library that lack the method.
	quantizer, ok := any(op).(interface{ Quantized() reduce.Op })
	if !ok {
		return op, errors.New("this version of Ringo has no quantized sums")
	}
	return quantizer.Quantized(), nil
}
