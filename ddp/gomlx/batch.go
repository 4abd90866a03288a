package gomlx

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"fmt"
	"hash/crc32"
	"reflect"
	"slices"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
	"github.com/ringo-ccl/ringo/mem"
)

// A batch is the data of one step on all ranks. A row is one sample, and this rank may hold only some of the
// rows. A tensor that holds no samples, such as class weights, is called a table, and every rank needs all of
// it.
type batch struct {
	replica  *replica
	training bool
	loopStep int // 0 outside a loop
	spec     any
	header   header

	// tensors holds the inputs and then the labels. Once the batch is divided, they have the rows [first, end). If
	// borrowed is set, this rank has run out of data in Concat. The tensors are then copies from another rank,
	// which provide the shapes and the tables, and this rank contributes no rows.
	tensors    []*tensors.Tensor
	first, end int
	borrowed   bool

	// load replaces the tensors with other rows. It is set only for Sample.
	load func(first, end int) error
	// contributions is set only for Concat, whose batch consists of the rows that the ranks hold.
	contributions *contributions

	// checksum covers those parts of the batch that must be the same on all ranks. If the checksums differ, advice
	// completes the error message "rank 1 and rank 0 ...".
	checksum func() (uint32, error)
	advice   string

	// unpredictable means that this rank's part cannot be determined before the transaction, so its plan is not
	// compiled in advance. That happens if the ranks of Concat have different tables, because the transaction then
	// decides which of them must leave.
	unpredictable bool
}

// A header describes the tensors of a batch.
type header struct {
	Rows    int // 0 until the batch is divided; see execution.divide
	Inputs  int // the other columns are labels
	Columns []column
}

// A column describes one tensor of a batch.
type column struct {
	DType      dtypes.DType
	Dimensions []int  // of the tensor that this rank holds
	PerRow     int    // the length of one row along the first axis, or 0 if each rank needs the whole tensor
	Data       []byte // set only in encoded headers
}

func (c column) divided() bool { return c.PerRow > 0 }

// length returns the first dimension, or 0 for a scalar.
func (c column) length() int {
	if len(c.Dimensions) == 0 {
		return 0
	}
	return c.Dimensions[0]
}

// shape returns the shape of the tensor in a batch with the given number of rows.
func (c column) shape(rows int) shapes.Shape {
	shape := shapes.Make(c.DType, c.Dimensions...)
	if c.divided() {
		shape.Dimensions[0] = c.PerRow * rows
	}
	return shape
}

// shapes returns the shapes of the tensors in a batch with the given number of rows.
func (h header) shapes(rows int) (list []shapes.Shape) {
	for _, c := range h.Columns {
		list = append(list, c.shape(rows))
	}
	return list
}

// perRow returns the PerRow of each column, in the form that package partition takes.
func (h header) perRow() []int {
	list := make([]int, len(h.Columns))
	for i, c := range h.Columns {
		list[i] = c.PerRow
	}
	return list
}

// setRows sets the number of rows, and the PerRow of each column.
func (h *header) setRows(rows int, perRow []int) {
	h.Rows = rows
	for i, n := range perRow {
		h.Columns[i].PerRow = n
	}
}

// name identifies a column in an error.
func (h header) name(i int) string {
	if i < h.Inputs {
		return fmt.Sprintf("Inputs[%d]", i)
	}
	return fmt.Sprintf("Labels[%d]", i-h.Inputs)
}

// newBatch returns a batch that owns the tensors of data, and is not divided yet.
func newBatch(data train.Batch) (*batch, error) {
	x := &batch{spec: data.Spec, tensors: slices.Concat(data.Inputs, data.Labels)}
	x.header.Inputs = len(data.Inputs)
	for _, t := range x.tensors {
		if t == nil || !t.Ok() {
			return nil, invalidf("a tensor of the batch is nil or finalized; a trainer takes ownership of its batches, so do not reuse them")
		}
		x.header.Columns = append(x.header.Columns, column{DType: t.DType(), Dimensions: slices.Clone(t.Shape().Dimensions)})
	}

	all := slices.Concat(data.Labels, data.Inputs)
	first := slices.IndexFunc(all, func(t *tensors.Tensor) bool { return !t.IsScalar() })
	if first >= 0 && all[first].Shape().Dimensions[0] == 0 {
		return nil, invalidf("the batch has no samples; end the dataset instead of yielding an empty batch")
	}
	return x, nil
}

// release frees the rows that this rank has.
func (x *batch) release() {
	for _, t := range x.tensors {
		if t != nil {
			_ = t.FinalizeAll() // at worst, the garbage collector frees it
		}
	}
	x.tensors = nil
	x.first, x.end = 0, 0
}

// encodeHeader returns the header with the data of all tensors, any of which may turn out to be a table.
func (x *batch) encodeHeader() ([]byte, error) {
	h := x.header
	h.Columns = slices.Clone(h.Columns)
	for i := range h.Columns {
		if err := withBytes(x.tensors[i], func(data []byte) { h.Columns[i].Data = data }); err != nil {
			return nil, err
		}
	}
	return encode(h)
}

// adoptHeader makes x a batch without rows, as described by the result of another rank's encodeHeader.
func (x *batch) adoptHeader(encoded []byte) error {
	x.release()
	x.borrowed = true
	x.header = header{}
	if err := decode(encoded, &x.header); err != nil {
		return err
	}

	x.tensors = make([]*tensors.Tensor, len(x.header.Columns))
	for i, c := range x.header.Columns {
		var err error
		if x.tensors[i], err = tensorOf(c.shape(0), c.Data); err != nil {
			return err
		}
	}
	return nil
}

// checksumOf returns a checksum of the given shapes, and of the tensors whose columns are selected.
func (x *batch) checksumOf(list []shapes.Shape, selected func(column) bool) (uint32, error) {
	sum := crc32.ChecksumIEEE(fmt.Append(nil, x.header.Inputs, list))
	for i, c := range x.header.Columns {
		if !selected(c) {
			continue
		}
		if err := withBytes(x.tensors[i], func(data []byte) { sum = updateCRC32(sum, data) }); err != nil {
			return 0, err
		}
	}
	return sum, nil
}

// checksumWithRows returns a checksum of a batch of which this rank has all rows.
func (x *batch) checksumWithRows() (uint32, error) {
	return x.checksumOf(x.header.shapes(x.header.Rows), func(column) bool { return true })
}

// checksumWithoutRows returns a checksum of what all parts of a divided batch have in common.
func (x *batch) checksumWithoutRows() (uint32, error) {
	return x.checksumOf(x.header.shapes(1), func(c column) bool { return !c.divided() })
}

// updateCRC32 is [crc32.Update] with the IEEE table. It works in pieces, because the runtime cannot preempt
// that function's assembly code; see [mem.Copy].
func updateCRC32(sum uint32, data []byte) uint32 {
	const pieceBytes = 1 << 20
	for piece := range slices.Chunk(data, pieceBytes) {
		sum = crc32.Update(sum, crc32.IEEETable, piece)
	}
	return sum
}

// placeholders returns the batch to pass to GoMLX. Its tensors have shapes but no data, and lead step.Execute
// back to x.
func (x *batch) placeholders() (train.Batch, error) {
	all := x.header.shapes(x.header.Rows)
	if x.contributions != nil {
		x.contributions.setLengths(all, x.keepsLocal())
	}

	var list []*tensors.Tensor
	for _, shape := range all {
		t, err := tensors.FromBuffer(placeholder{batch: x, shape: shape})
		if err != nil {
			return train.Batch{}, err
		}
		list = append(list, t)
	}

	n := x.header.Inputs
	return train.Batch{Spec: x.spec, Inputs: list[:n:n], Labels: list[n:]}, nil
}

// keepsLocal reports whether KeepLocal applies to the batch.
func (x *batch) keepsLocal() bool { return x.training && x.replica.backend.local }

// share divides rows evenly among the given number of ranks, and returns the part of the rank with the given
// index. If there are more ranks than rows, the last ranks get none.
func share(rows, index, ranks int) partition.Part {
	count := min(ranks, rows)
	if index >= count {
		return idlePart(rows, ranks)
	}
	return partition.Part{Rows: rows, First: rows * index / count, End: rows * (index + 1) / count, Index: index, Count: count}
}

// available returns the number of rows that this rank can contribute.
func (x *batch) available() int {
	if x.load != nil {
		return x.header.Rows
	}
	return x.end - x.first
}

// partOf returns the part of a rank, given the result of available on each rank.
func (x *batch) partOf(rank int, available []int) partition.Part {
	var count, total int // of the ranks that have rows, and of their rows
	var index, first int // the same for those before this rank
	for other, rows := range available {
		if other == rank {
			index = count
			first = total
		}
		if rows > 0 {
			count++
			total += rows
		}
	}

	own := available[rank]
	switch {
	case x.contributions != nil && own == 0:
		return idlePart(total, count)
	case x.contributions != nil:
		return partition.Part{Rows: total, First: first, End: first + own, Index: index, Count: count}
	case own == 0:
		return idlePart(x.header.Rows, count)
	}
	return share(x.header.Rows, index, count)
}

// idlePart returns the part of a rank that has no rows. rows is the size of the whole batch, and ranks is the
// number of ranks that can provide rows.
func idlePart(rows, ranks int) partition.Part {
	return partition.Part{Rows: rows, Count: min(ranks, rows)}
}

// buffers returns a buffer of the wrapped backend for each tensor of a part, and those among them that
// the caller must finalize, even after an error. An empty part has nil for the divided tensors.
func (x *batch) buffers(part partition.Part, device compute.DeviceNum) (list, temporary []compute.Buffer, err error) {
	first, end := part.First, part.End
	if x.contributions != nil {
		first, end = x.first, x.end
	}
	if first < end && (first < x.first || end > x.end) {
		if err := x.load(first, end); err != nil {
			return nil, nil, err
		}
	}

	b := x.replica.backend
	list = make([]compute.Buffer, len(x.tensors))
	for i, t := range x.tensors {
		c := x.header.Columns[i]
		switch {
		case c.divided() && first == end:
		case c.divided() && end-first < x.end-x.first:
			list[i], err = x.copyRows(i, first, end, device)
			if err == nil {
				temporary = append(temporary, list[i])
			}
		default:
			list[i], err = t.Buffer(b, device)
			list[i] = unwrap(list[i])
		}
		if err != nil {
			return nil, temporary, fmt.Errorf("tensor %d of the batch: %w", i, err)
		}
	}
	return list, temporary, nil
}

// copyRows returns a new buffer with the rows [first, end) of tensor i.
func (x *batch) copyRows(i, first, end int, device compute.DeviceNum) (rows compute.Buffer, err error) {
	c := x.header.Columns[i]
	rowSize := c.shape(1).Size()

	accessErr := x.tensors[i].ConstFlatData(func(flat any) {
		selected := reflect.ValueOf(flat).Slice((first-x.first)*rowSize, (end-x.first)*rowSize)
		rows, err = x.replica.backend.BufferFromFlatData(device, selected.Interface(), c.shape(end-first))
	})
	return unwrap(rows), cmp.Or(accessErr, err)
}

// withBytes calls f with the contents of t. They remain valid until t changes or is finalized.
func withBytes(t *tensors.Tensor, f func([]byte)) error {
	if t.Size() == 0 {
		f(nil)
		return nil
	}
	return t.ConstBytes(f)
}

// tensorOf returns a tensor with a copy of data.
func tensorOf(shape shapes.Shape, data []byte) (*tensors.Tensor, error) {
	if want := shape.ByteSize(); int64(len(data)) != want {
		return nil, mismatchf("received %d bytes for a tensor of shape %v, want %d", len(data), shape, want)
	}

	t := tensors.FromShape(shape)
	if len(data) == 0 {
		return t, nil
	}
	return t, t.MutableBytes(func(dst []byte) { mem.Copy(dst, data) })
}

func encode(value any) ([]byte, error) {
	var encoded bytes.Buffer
	err := gob.NewEncoder(&encoded).Encode(value)
	return encoded.Bytes(), err
}

func decode(encoded []byte, pointer any) error {
	return gob.NewDecoder(bytes.NewReader(encoded)).Decode(pointer)
}
