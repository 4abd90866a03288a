package gomlx

import (
	"fmt"
	"slices"

	"github.com/gomlx/compute/shapes"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
)

// contributions describes the batches that the ranks contribute to one batch of Concat. It helps to decide
// which tensors hold samples, and must be concatenated. A tensor that differs between the ranks must hold
// samples. A tensor that is equal on all ranks may be a table, or it may hold samples that happen to be equal,
// such as a mask of ones. Only the graph can tell these two apart.
type contributions struct {
	rank, size int              // of the job when they were gathered
	holders    []int            // the ranks that have rows
	columns    [][]contribution // by column, and then in the order of holders
}

// A contribution describes one tensor of one rank.
type contribution struct {
	length     int
	checksum   uint32
	wasDivided bool // in the previous step
}

// gatherContributions exchanges the descriptions of x. previous is the perRow of the batch before it, if any.
func gatherContributions(r round[batchNote], x *batch, previous []int) (*contributions, error) {
	own := make([]contribution, len(x.tensors))
	for i, c := range x.header.Columns {
		own[i].length = c.length()
		own[i].wasDivided = len(previous) == len(own) && previous[i] > 0
		if err := withBytes(x.tensors[i], func(data []byte) { own[i].checksum = updateCRC32(0, data) }); err != nil {
			return nil, err
		}
	}

	p := &contributions{rank: r.Group().Rank(), size: r.Group().Size(), columns: make([][]contribution, len(own))}
	all := make([]contribution, p.size*len(own))
	if err := allreduce.AllGather(r.ctx, r.Group(), all, own); err != nil {
		return nil, err
	}

	for rank, n := range r.notes {
		if n.available == 0 {
			continue
		}
		p.holders = append(p.holders, rank)
		for i := range own {
			p.columns[i] = append(p.columns[i], all[rank*len(own)+i])
		}
	}
	return p, nil
}

// differs reports whether the ranks have different tensors in a column.
func differs(column []contribution) bool {
	return slices.ContainsFunc(column, func(c contribution) bool {
		return c.length != column[0].length || c.checksum != column[0].checksum
	})
}

func wasDivided(column []contribution) bool {
	return slices.ContainsFunc(column, func(c contribution) bool { return c.wasDivided })
}

// varies reports whether the data suggests that a column holds samples.
func varies(column []contribution) bool {
	return column[0].length > 0 && (wasDivided(column) || differs(column))
}

// ratio returns how many times as long as base a column is on all ranks, or 0 if there is no such integer.
func ratio(column, base []contribution) int {
	n := column[0].length / max(base[0].length, 1)
	if !slices.EqualFunc(column, base, func(c, b contribution) bool { return c.length == n*b.length }) {
		return 0
	}
	return n
}

// isPlain reports whether the data alone shows which columns hold samples. That is the case if all columns that
// vary have the same length on each rank, and no other column's length is a multiple or a divisor of that
// length.
func (p *contributions) isPlain() bool {
	first := slices.IndexFunc(p.columns, varies)
	return first >= 0 && !slices.ContainsFunc(p.columns, func(column []contribution) bool {
		if varies(column) {
			return ratio(column, p.columns[first]) != 1
		}
		return ratio(column, p.columns[first]) != 0 || ratio(p.columns[first], column) != 0
	})
}

// setLengths changes list from the shapes of this rank's batch to the shapes for which GoMLX first builds the
// graph. If the data shows which columns hold samples (see isPlain), and keepLocal is false, these are the
// shapes of the concatenated batch. Otherwise they are the shapes of the longest batch of any rank, which the
// model is sure to accept. That graph then shows which columns hold samples.
func (p *contributions) setLengths(list []shapes.Shape, keepLocal bool) {
	byHolder := make([]int, len(p.holders))
	byColumn := make([]int, len(p.columns))
	for i, column := range p.columns {
		for holder, c := range column {
			byHolder[holder] += c.length
			byColumn[i] += c.length
		}
	}

	longest := slices.Index(byHolder, slices.Max(byHolder))
	concatenate := !keepLocal && p.isPlain()
	for i, column := range p.columns {
		switch {
		case list[i].IsScalar():
		case concatenate && varies(column):
			list[i].Dimensions[0] = byColumn[i]
		default:
			list[i].Dimensions[0] = column[longest].length
		}
	}
}

// divide implements execution.divide for x, a batch of Concat. found is the analysis of a graph for x, which
// may have been built for fewer rows than x has.
func (p *contributions) divide(x *batch, found *partition.Batch) (partition.Part, error) {
	// With KeepLocal, each rank runs its batch as it is, whichever tensors count as samples.
	local := x.keepsLocal()

	rows := slices.Repeat([]contribution{{length: 1}}, len(p.holders))
	if found.Input >= 0 {
		rows = p.columns[found.Input]
	}

	// In a graph for one row, a table of length 1 looks like a sample. Follow the decision of the previous step
	// instead, if that step has divided any column.
	byHistory := found.Rows == 1 && slices.ContainsFunc(p.columns, wasDivided)

	perRow := make([]int, len(p.columns))
	for i, column := range p.columns {
		unproven := slices.Contains(found.Unproven, i)
		mayBeSamples := unproven || local || found.Rows == 1
		isSamples := found.PerRow[i] > 0
		if byHistory {
			isSamples = wasDivided(column)
		}
		if isSamples || (mayBeSamples && differs(column)) {
			perRow[i] = ratio(column, rows)
		}

		switch {
		case differs(column) && perRow[i] == 0:
			// The ranks have different values of a table, which is an error. Leave it to the step's transaction, which
			// compares the tables and decides which ranks get the error.
			x.unpredictable = true
			x.advice = fmt.Sprintf("have different values of %s, whose first axis is not that of the samples; "+
				"make it the same on all ranks, or use Backend.Shard", x.header.name(i))
		case unproven && !local && len(column) > 1 && !differs(column) && ratio(column, rows) > 0:
			return partition.Part{}, unprovenError("Concat", x.header.name(i))
		}
	}

	if i := found.RowNumbers(perRow); i >= 0 && !local {
		return partition.Part{}, unsupportedf("%s holds row numbers of one rank's batch, which are wrong after Concat; "+
			"compute them in the graph, or use Backend.Shard", x.header.name(i))
	}

	available := make([]int, p.size)
	for holder, rank := range p.holders {
		available[rank] = rows[holder].length
	}
	expected := x.partOf(p.rank, available)
	x.header.setRows(expected.Rows, perRow)
	x.end = available[p.rank]
	return expected, nil
}
