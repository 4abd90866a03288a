package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/versus"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// expandCases combines the operations with the sizes and the kinds of data.
func (o *versusOptions) expandCases() error {
	var cases []workload.Case
	for _, requested := range o.operations {
		plottable := requested.Sized() && requested.Operation == o.operations[0].Operation
		if o.plot != "" && !plottable {
			return cli.Usagef("--plot: want a single operation that takes a size; see -C")
		}

		sizes, err := o.sizesOf(requested)
		if err != nil {
			return err
		}
		var expanded []workload.Case
		for _, size := range sizes {
			for _, data := range o.dataOf(requested) {
				expanded = append(expanded, workload.Case{Operation: requested.Operation, Bytes: size, Data: data})
			}
		}

		cases = append(cases, expanded...)
		if requested.Bytes != 0 {
			o.selected = append(o.selected, expanded...)
		}
	}

	sortCases(cases)
	o.suite.Cases = slices.Compact(cases)
	return nil
}

// sizesOf returns the sizes at which to measure an element of -C.
func (o *versusOptions) sizesOf(requested workload.Case) ([]int, error) {
	sizes := o.sizes
	switch {
	case !requested.Sized():
		return []int{0}, nil
	case requested.Bytes != 0:
		sizes = []int{requested.Bytes}
	case len(sizes) == 0:
		sizes = versus.DrawSizes(o.seed, requested.Operation)
	}
	return sizes, checkElementSizes(sizes)
}

// dataOf returns the kinds of data with which to measure an element of -C.
func (o *versusOptions) dataOf(requested workload.Case) []workload.Data {
	switch {
	case len(o.data) > 0:
		return o.data
	case o.suite.GPU, o.suite.Options.Mode == bench.Throughput: // a rewrite needs host memory and a barrier
		return []workload.Data{workload.Unchanged}
	case requested.IsTrainingStep(): // always rewrites its input
		return []workload.Data{workload.Rewritten}
	}
	return []workload.Data{workload.Rewritten, workload.Unchanged}
}

// sortCases sorts cases by operation, in the order of workload.Operations, and then by size and data.
func sortCases(cases []workload.Case) {
	order := workload.Operations()
	slices.SortFunc(cases, func(a, b workload.Case) int {
		return cmp.Or(
			cmp.Compare(slices.Index(order, a.Operation), slices.Index(order, b.Operation)),
			cmp.Compare(a.Bytes, b.Bytes),
			cmp.Compare(a.Data, b.Data))
	})
}

// parseCases parses a comma-separated list of NAME or NAME:SIZE.
func parseCases(text string) ([]workload.Case, error) {
	var cases []workload.Case
	for word := range strings.SplitSeq(text, ",") {
		selection, size, hasSize := strings.Cut(word, ":")
		names, err := versusOperations.List(selection) // "all" yields several
		if err != nil {
			return nil, err
		}
		if len(names) > 1 { // a training step would take a fifth of the time for one case
			names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return workload.Case{Operation: name}.IsTrainingStep() })
		}

		for _, name := range names {
			c := workload.Case{Operation: name}
			if hasSize && c.Sized() {
				c.Bytes, err = bench.ParseSize(size)
				if err != nil || c.Bytes == 0 {
					return nil, fmt.Errorf("%s: want a positive size, as in %s:64K", word, name)
				}
			}
			cases = append(cases, c)
		}
	}
	return cases, nil
}

// parseData parses a comma-separated list of kinds of data.
var parseData = cli.ListOf(versusData, cli.OneOf[workload.Data](versusData))

// checkElementSizes rejects sizes that the libraries might round differently.
func checkElementSizes(sizes []int) error {
	const float32Size = 4
	for _, n := range sizes {
		if n < float32Size || n%float32Size != 0 {
			return cli.Usagef("size %d is not a whole number of float32 elements; use positive multiples of 4", n)
		}
	}
	return nil
}
