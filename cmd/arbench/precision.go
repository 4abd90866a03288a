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
	declare := func(value workload.Precision, help string) {
		set := func(text string) error {
			selected, err := strconv.ParseBool(text)
			if err != nil || !selected {
				return err
			}
			if *p != "" && *p != value {
				return errors.New("--narrow and --quantized are mutually exclusive")
			}
			*p = value
			return nil
		}
		f.Add("", string(value), "", "", help, set, cli.NoCompletion)
	}
	declare(workload.Narrow, "send Ringo's partial results in the datatype itself, which rounds them at every step")
	declare(workload.Quantized, "send Ringo's sums between hosts as one byte per element, and validate them against their bound")
}

// withPrecision returns the operators in the form that p selects. It rejects a type or an operator that cannot be
// quantized, because its result would pass for a quantized one.
func withPrecision(p workload.Precision, selectedOps []reduce.Op, selectedTypes []reduce.Type) ([]reduce.Op, error) {
	var forms []reduce.Op
	for _, op := range selectedOps {
		form := p.Apply(op)
		staysExact := func(t reduce.Type) bool { return form.WireType(t, 1) != reduce.Int8Block }
		if i := slices.IndexFunc(selectedTypes, staysExact); p == workload.Quantized && i >= 0 {
			return nil, fmt.Errorf("--quantized does not apply to -o %v -d %v; want sum or avg of float32, float16 or bfloat16",
				op, selectedTypes[i])
		}
		forms = append(forms, form)
	}
	return forms, nil
}
