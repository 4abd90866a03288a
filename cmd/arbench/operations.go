package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/reduce"
)

// plainOperations returns the operations that "-C all" selects. It omits the scenarios, which repeat
// the same calls and of which some are very large or accept only a few operators.
func plainOperations() []bench.Operation {
	return slices.DeleteFunc(bench.Operations(), bench.Operation.IsScenario)
}

// operationsHelp returns the description of -C.
func operationsHelp() string {
	scenarios := slices.DeleteFunc(bench.Operations(), func(o bench.Operation) bool { return !o.IsScenario() })
	return fmt.Sprintf("operations: %s, or all of these; and scenarios: %s",
		strings.Join(namesOf(plainOperations()), ", "), strings.Join(namesOf(scenarios), ", "))
}

// parseOperations parses the value of -C.
func parseOperations(text string) ([]bench.Operation, error) {
	var list []bench.Operation
	for word := range strings.SplitSeq(text, ",") {
		selected := plainOperations()
		if !strings.EqualFold(word, "all") {
			name, err := collectives.Find(word)
			if err != nil {
				return nil, err
			}
			selected = []bench.Operation{bench.Operation(name)}
		}

		for _, o := range selected {
			if !slices.Contains(list, o) {
				list = append(list, o)
			}
		}
	}
	return list, nil
}

func movesData(o bench.Operation) bool       { return o != bench.Barrier }
func callsCollective(o bench.Operation) bool { return o.Collective() != 0 }
func hasRoot(o bench.Operation) bool         { return schedule.Collective(o.Collective()).Rooted() }
func reduces(o bench.Operation) bool         { return schedule.Collective(o.Collective()).Reduces() }

// setAlgorithm handles -a.
func (o *options) setAlgorithm(name string) (err error) {
	o.hasAlgorithm = true
	o.algorithm, err = algorithms.Find(name)
	return err
}

// requestedAlgorithm returns the value of -a or, without that flag, of RINGO_ALGORITHM.
func (o *options) requestedAlgorithm() string {
	if o.hasAlgorithm {
		return o.algorithm
	}
	return cmp.Or(env.Get("RINGO_ALGORITHM"), tuner.Auto)
}

// algorithmSelection applies -a to the measured collectives only, since arbench itself uses others to
// collect the results.
func (o *options) algorithmSelection() string {
	if !o.hasAlgorithm {
		return ""
	}

	var entries []string
	for _, operation := range o.bench.Operations {
		if callsCollective(operation) {
			entries = append(entries, operation.Collective().String()+":"+o.algorithm)
		}
	}
	return strings.Join(entries, ",")
}

// validateAlgorithm rejects an -a that one of the measured collectives does not have.
func (o *options) validateAlgorithm() error {
	for _, operation := range o.bench.Operations {
		if !callsCollective(operation) {
			continue
		}
		available := append([]string{tuner.Auto}, tuner.AlgorithmsFor(schedule.Collective(operation.Collective()))...)
		if !slices.Contains(available, o.algorithm) {
			return fmt.Errorf("-a %s does not apply to -C %s; available: %s", o.algorithm, operation, strings.Join(available, ", "))
		}
	}
	return nil
}

// validateOperations rejects options that make no sense for the operations of -C.
func (o *options) validateOperations() error {
	b := &o.bench
	if !slices.ContainsFunc(b.Operations, callsCollective) {
		if o.algorithm != tuner.Auto {
			return fmt.Errorf("-a %s: barriers, sends and receives have no selectable algorithm; see -C", o.algorithm)
		}
		if b.Stages != nil && slices.ContainsFunc(b.Operations, bench.Operation.IsPointToPoint) {
			return errors.New("--stages and --timeline record only collectives, not sends and receives; see -C")
		}
	}

	if err := o.validateAlgorithm(); err != nil {
		return err
	}

	// With -d all or -o all, combinations that are not defined are skipped.
	skipUndefined := len(b.Types) == len(types.Available) || len(b.Ops) == len(operators.Available)
	if !skipUndefined && slices.ContainsFunc(b.Operations, reduces) {
		if err := validateOperators(b.Types, b.Ops); err != nil {
			return err
		}
	}

	for _, operation := range b.Operations {
		undefined := undefinedCombinations(operation, b.Types, b.Ops)
		if len(undefined) == 0 {
			continue
		}
		nothingLeft := len(undefined) == len(b.Types)*len(b.Ops)
		if nothingLeft || !skipUndefined {
			return undefined[0]
		}
	}
	return nil
}

// validateOperators rejects an operator that is not defined for one of the types.
func validateOperators(selectedTypes []reduce.Type, selectedOps []reduce.Op) error {
	for _, t := range selectedTypes {
		for _, op := range selectedOps {
			if op.Supports(t) {
				continue
			}
			opsForType := slices.DeleteFunc(reduce.Ops(), func(other reduce.Op) bool { return !other.Supports(t) })
			typesForOp := slices.DeleteFunc(reduce.Types(), func(other reduce.Type) bool { return !op.Supports(other) })
			return fmt.Errorf("-o %v is not defined for -d %v; operators for %v: %s; types for %v: %s", op, t,
				t, strings.Join(namesOf(opsForType), ", "), op, strings.Join(namesOf(typesForOp), ", "))
		}
	}
	return nil
}

// undefinedCombinations returns an error for each type and operator that operation does not accept.
func undefinedCombinations(operation bench.Operation, selectedTypes []reduce.Type, selectedOps []reduce.Op) []error {
	var errs []error
	for _, t := range selectedTypes {
		for _, op := range selectedOps {
			if err := operation.CheckOperator(t, op); err != nil {
				errs = append(errs, fmt.Errorf("-C %s is not defined for -d %v -o %v: %w", operation, t, op, err))
			}
		}
	}
	return errs
}
