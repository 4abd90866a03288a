package gomlx

import (
	"bytes"
	"cmp"
	"math"
	"reflect"
	"slices"

	"github.com/gomlx/compute/dtypes"

	"github.com/ringo-ccl/ringo/mem"
)

const (
	// checkedSteps is the number of steps at the start of training that all have a check. One step would not be
	// enough, because a LoadFunc may mix samples in only some of its batches.
	checkedSteps = 8
	// checkedRows limits the samples of a check. Every rank loads all of them, so more ranks do not make a check
	// cheaper.
	checkedRows = 32
)

// A loader loads parts of batches for Sample. From time to time it runs a check, which verifies that the parts
// hold the same data as a batch that is loaded in one call.
type loader struct {
	load       LoadFunc
	checkEvery int    // of ddp.Config
	known      header // the shapes that the latest check has found
	checksum   uint32 // of the samples of this step's check, or 0 if none was due
}

// isDue reports whether a step has a check.
func (l *loader) isDue(step int, justAdmitted bool) bool {
	return l.checkEvery > 0 && (step < checkedSteps || step%l.checkEvery == 0 || justAdmitted)
}

// begin returns the batch with the given indices, of which it loads the rows [first, end). If due is true, it
// also runs a check. due must be the same on all ranks.
func (l *loader) begin(due bool, indices []int, first, end int) (*batch, error) {
	l.checksum = 0
	x, err := l.read(indices[first:end])
	if err != nil {
		return nil, err
	}
	x.first, x.end = first, end
	x.load = func(first, end int) error { return l.reload(x, indices, first, end) }

	if len(indices) == 1 { // all ranks have the whole batch
		x.header.Rows = 1
		return x, nil
	}

	// All ranks check the same samples, so that they fail together. Unexpected shapes also cause a check, which
	// learns the new ones, because a LoadFunc may change its shapes from step to step.
	if due || l.checkShapes(x, end-first) != nil {
		err = l.check(indices[:min(len(indices), checkedRows)], due)
		if err := cmp.Or(err, l.checkShapes(x, end-first)); err != nil {
			x.release()
			return nil, err
		}
	}

	x.header.setRows(len(indices), l.known.perRow())
	return x, nil
}

// reload replaces the rows of x.
func (l *loader) reload(x *batch, indices []int, first, end int) error {
	part, err := l.read(indices[first:end])
	if err != nil {
		return err
	}

	x.release()
	x.tensors = part.tensors
	x.first, x.end = first, end
	return l.checkShapes(part, end-first)
}

func (l *loader) read(indices []int) (*batch, error) {
	data, err := l.load(slices.Clone(indices))
	if err != nil {
		return nil, err
	}
	return newBatch(data)
}

// check loads the given samples together, in halves and one by one, and returns an error if the results differ.
// It also records in l.known which tensors hold samples. indices must have at least two elements.
func (l *loader) check(indices []int, due bool) (err error) {
	defer func() {
		if err != nil { // a program that tries again must get the same error
			l.known = header{}
		}
	}()

	whole, err := l.read(indices)
	if err != nil {
		return err
	}
	defer whole.release()

	if due {
		if l.checksum, err = whole.checksumWithRows(); err != nil {
			return err
		}
	}

	// Load the halves before the single samples. Single samples reveal the most dependences, but a function that
	// pairs samples may not expect to get only one.
	n := len(indices)
	parts := [][2]int{{n / 2, n}, {0, n / 2}}
	for row := range n {
		parts = append(parts, [2]int{row, row + 1})
	}

	for i, rows := range parts {
		part, err := l.read(indices[rows[0]:rows[1]])
		if err != nil {
			return err
		}
		if i == 0 {
			l.learn(whole.header, part.header, n)
		}

		err = l.compare(whole, part, rows[0], rows[1])
		part.release()
		if err != nil {
			return cmp.Or(l.checkRepeatable(whole, indices), err)
		}
	}
	return nil
}

// learn sets l.known from the headers of whole, which has the given number of rows, and of a smaller part. A
// tensor whose length differs between the two holds samples. Any other is a table, which every rank needs in
// full.
func (l *loader) learn(whole, part header, rows int) {
	l.known = whole
	for i, c := range whole.Columns[:min(len(whole.Columns), len(part.Columns))] {
		if c.length() != part.Columns[i].length() && c.length()%rows == 0 {
			l.known.Columns[i].PerRow = c.length() / rows
		}
	}
}

// checkShapes checks that x has the known shapes for the given number of rows.
func (l *loader) checkShapes(x *batch, rows int) error {
	if x.header.Inputs != l.known.Inputs || len(x.tensors) != len(l.known.Columns) {
		return dependenceError("the number of tensors")
	}
	for i, c := range l.known.Columns {
		if !x.tensors[i].Shape().Equal(c.shape(rows)) {
			return dependenceError("the shape of a row of " + l.known.name(i))
		}
	}
	return nil
}

// compare checks that part has the rows [first, end) of whole.
func (l *loader) compare(whole, part *batch, first, end int) error {
	if err := l.checkShapes(part, end-first); err != nil || l.checkEvery < 0 {
		return err
	}
	if !reflect.DeepEqual(whole.spec, part.spec) {
		return dependenceError("the Spec")
	}

	i, err := l.firstDifference(whole, part, first, end)
	if err != nil || i < 0 {
		return err
	}
	return dependenceError(l.known.name(i))
}

// checkRepeatable is called after a check has failed. It loads the same indices again, and returns an error if
// the result differs from whole. The cause is then unseeded randomness rather than a dependence between
// samples, and the user needs other advice.
func (l *loader) checkRepeatable(whole *batch, indices []int) error {
	again, err := l.read(indices)
	if err != nil {
		return err
	}
	defer again.release()

	if err := l.checkShapes(again, len(indices)); err != nil {
		return err
	}
	i, err := l.firstDifference(whole, again, 0, len(indices))
	if err != nil || i < 0 {
		return err
	}
	return invalidf("the function of Sample returns different values of %s for the same indices, so the result would "+
		"depend on the ranks; give each sample its own generator, such as rand.NewPCG(uint64(loop.LoopStep), uint64(index))",
		l.known.name(i))
}

// firstDifference returns the first column in which part is not the rows [first, end) of whole, or -1.
func (l *loader) firstDifference(whole, part *batch, first, end int) (int, error) {
	for i, c := range l.known.Columns {
		var want, got []byte
		if err := withBytes(whole.tensors[i], func(data []byte) { want = data }); err != nil {
			return 0, err
		}
		if err := withBytes(part.tensors[i], func(data []byte) { got = data }); err != nil {
			return 0, err
		}

		if c.divided() {
			rowBytes := len(got) / (end - first)
			want = want[first*rowBytes : end*rowBytes]
		}
		if !nearlyEqual(c.DType, want, got) {
			return i, nil
		}
	}
	return -1, nil
}

func dependenceError(what string) error {
	return invalidf("in the function of Sample, %s depends on the other indices of the call, but a rank loads only "+
		"a part of the batch; load whole batches in a train.Dataset, and pass that to Backend.Shard", what)
}

// nearlyEqual reports whether x and y are equal, allowing for rounding in float32 and float64. A LoadFunc may
// run a model, whose order of additions depends on the number of rows.
func nearlyEqual(dtype dtypes.DType, x, y []byte) bool {
	switch {
	case bytes.Equal(x, y):
		return true
	case dtype == dtypes.Float32:
		return within[float32](x, y, 1e-5)
	case dtype == dtypes.Float64:
		return within[float64](x, y, 1e-13)
	}
	return false
}

// within reports whether x and y, read as slices of T, are close. Among the elements that differ, the largest
// difference must be less than fraction times the largest magnitude.
func within[T float32 | float64](x, y []byte, fraction float64) bool {
	n := len(x) / int(reflect.TypeFor[T]().Size())
	xs, ys := make([]T, n), make([]T, n)
	mem.Copy(mem.Of(xs).Bytes(), x)
	mem.Copy(mem.Of(ys).Bytes(), y)

	var largest, distance float64
	for i := range xs {
		if cmp.Compare(xs[i], ys[i]) != 0 {
			largest = max(largest, math.Abs(float64(xs[i])))
			distance = max(distance, math.Abs(float64(xs[i]-ys[i])))
		}
	}
	return distance == 0 || distance < fraction*largest
}
