package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/reduce"
)

// declarePrecision declares the flags that set p.
func declarePrecision(f *cli.Flags, p *workload.Precision) {
	f.Add("", "narrow", "", "", "send Ringo's partial results in the datatype itself, which rounds them at every step",
		cli.Into(&p.Narrow, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "quantized", "", "", "send Ringo's sums between hosts as one byte per element, and validate them against their bound",
		cli.Into(&p.Quantized, strconv.ParseBool), cli.NoCompletion)
}

// withPrecision returns the operators in the form that p selects. It rejects a type or an operator that cannot be
// quantized, because its result would pass for a quantized one.
func withPrecision(p workload.Precision, selectedOps []reduce.Op, selectedTypes []reduce.Type) ([]reduce.Op, error) {
	if p.Narrow && p.Quantized {
		return nil, errors.New("--narrow and --quantized are mutually exclusive")
	}

	var forms []reduce.Op
	for _, op := range selectedOps {
		form, err := p.Apply(op)
		if err != nil {
			return nil, err
		}

		staysExact := func(t reduce.Type) bool { return form.WireType(t, 1) != reduce.Int8Block }
		if i := slices.IndexFunc(selectedTypes, staysExact); p.Quantized && i >= 0 {
			return nil, fmt.Errorf("--quantized does not apply to -o %v -d %v; want sum or avg of float32, float16 or bfloat16",
				op, selectedTypes[i])
		}
		forms = append(forms, form)
	}
	return forms, nil
}
