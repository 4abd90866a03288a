package gomlx

import (
	"fmt"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
)

// divide decides which tensors of the batch hold samples, and thus how many rows the batch has. It returns the
// part that this rank will compute if no rank fails. Ranks that have the same batch and graph get the same
// errors.
func (e *execution) divide() (expected partition.Part, err error) {
	if err := e.step.dynamicErr; err != nil {
		return expected, err
	}

	x := e.batch
	if x.contributions != nil {
		return e.divideConcatenated()
	}
	if x.load == nil { // with Sample, the loader has already found the tensors with samples
		err = e.divideShared()
	}
	return share(x.header.Rows, e.job.Rank(), e.job.Size()), err
}

// divideShared is divide for a batch of which the ranks have all rows.
func (e *execution) divideShared() error {
	x := e.batch
	found := e.step.findBatch(x.header)
	x.header.setRows(found.Rows, found.PerRow)
	x.end = found.Rows

	// Without KeepLocal, the result is that of one process even if a table is mistaken for samples, or the
	// reverse.
	if !x.keepsLocal() {
		return nil
	}
	if len(found.Unproven) > 0 {
		return unprovenError("KeepLocal", x.header.name(found.Unproven[0]))
	}
	if i := found.RowNumbers(found.PerRow); i >= 0 {
		return unsupportedf("%s holds row numbers of the whole batch, which are wrong in one rank's part; "+
			"remove KeepLocal, or compute them in the graph", x.header.name(i))
	}
	return nil
}

// divideConcatenated is divide for Concat.
func (e *execution) divideConcatenated() (partition.Part, error) {
	x := e.batch
	found := e.step.findBatch(x.header)
	expected, err := x.contributions.divide(x, found)
	if err != nil || x.unpredictable || found.Rows > 1 || expected.Rows == 1 || x.keepsLocal() {
		return expected, err
	}

	// The graph was built for a single row, in which the batch axis cannot be told from other axes of length 1.
	// Decide again with the graph for all rows.
	s, err := e.stepFor(expected.Rows)
	if err != nil {
		return expected, err
	}
	return x.contributions.divide(x, s.findBatch(x.header))
}

// nameUnproven adds a hint to an error of planFor, if the adapter has divided an input without proof that it
// holds samples. The input may really be a table, and dividing it may have caused the error.
func (e *execution) nameUnproven(err error) error {
	if e.step.found == nil {
		return err
	}
	for _, i := range e.step.found.Unproven {
		if h := e.batch.header; h.Columns[i].divided() {
			return fmt.Errorf("%w; if %s is a fixed table rather than samples, make it a constant of the model", err, h.name(i))
		}
	}
	return err
}

func unprovenError(feature, input string) error {
	return unsupportedf("%s cannot tell from the graph whether %s has samples along its first axis; if it is a fixed "+
		"table, make it a constant of the model, and otherwise use Backend.Sample, or Backend.Shard without KeepLocal", feature, input)
}
