package gomlx

import (
	"github.com/gomlx/compute/shapes"
	"github.com/gomlx/gomlx/ml/train"
)

// Concat returns a dataset for ranks that each read data of their own. In each step, every rank reads its next
// batch from own, and the job trains on the concatenation of these batches in the order of the ranks. The batch
// size therefore grows with the number of ranks. The batches may differ in length, but not in their other
// dimensions or their scalars and tables. An epoch ends when all ranks have reached the end of their data.
// Nothing checks that the ranks have different samples.
//
// No other rank can read the data of a rank that fails. The step is repeated without it, its remaining
// data is missing from training, and a warning is logged. To wait for a replacement after that step,
// set the job's MinSize to its size. A rank that resumes skips as many batches as the job has taken in the
// epoch, so that no sample counts twice.
//
// Pass the result directly to one of loop's Run methods, as with [Backend.Shard]. All results of Concat for one
// store share their count of epochs.
func (b *Backend) Concat(loop *train.Loop, own EpochFunc) train.Dataset {
	const key = "concatenation" // the name may differ between the ranks
	return b.attach(&shardedDataset{loop: loop, name: own(0).Name(), key: key, open: func(d *shardedDataset) pass {
		return &concatPass{reader: reader{ctx: b.ctx, source: own(d.cursor().Epoch)}, dataset: d}
	}})
}

// A concatPass is a pass of Concat.
type concatPass struct {
	reader
	dataset *shardedDataset

	current *batch // from more until take
	// measuredAt is the value of Control.Admissions at the latest call of measure, or -1 if more has skipped that
	// call. If ranks have joined since, take must measure again.
	measuredAt int
	spec       any   // of this rank's latest batch
	perRow     []int // header.perRow of the previous batch
}

func (p *concatPass) more() (bool, error) {
	if err := p.readOwn(); err != nil {
		return false, err
	}

	// On a joining rank, the others have already found that the pass continues.
	if p.dataset.backend.stepBegun {
		p.measuredAt = -1
		return true, nil
	}

	err := p.measure()
	return p.current.contributions != nil, err
}

func (p *concatPass) take() (*batch, error) {
	if p.measuredAt != p.dataset.backend.control.Admissions() {
		if err := p.measure(); err != nil {
			return nil, err
		}
	}
	if p.current.contributions == nil { // the last rank with data has just left
		return nil, nil
	}
	return p.current, nil
}

// readOwn makes p.current a batch with the rows of this rank, which has none after the end of its data.
func (p *concatPass) readOwn() error {
	if err := p.advance(); err != nil {
		return err
	}
	if err := p.skipTo(p.dataset.cursor().Batch); err != nil {
		return err
	}

	x := p.takeAhead()
	if x == nil {
		x = &batch{spec: p.spec}
	}
	x.checksum = x.checksumWithoutRows
	x.advice = "have batches that cannot be concatenated; only their first dimensions may differ, " +
		"so make their scalars equal, and pad and mask samples that differ in size"

	if p.current != nil {
		p.perRow = p.current.header.perRow()
	}
	p.spec = x.spec
	p.current = x
	return nil
}

// measure tells all ranks how many rows each has, and stores the result in p.current.contributions. That is nil
// if no rank has rows. The lengths must be known before the step, because GoMLX builds the graph from the
// batch's shapes.
func (p *concatPass) measure() error {
	b, x := p.dataset.backend, p.current
	own, err := p.ownNote()
	if err != nil {
		return err
	}

	err = transact(b, forConcat, own, func(r round[batchNote]) error {
		x.contributions = nil
		if err := requireSameBatch(r, x); err != nil || seniorWithRows(r) < 0 {
			return err
		}
		if err := p.shareHeader(r); err != nil {
			return err
		}

		x.contributions, err = gatherContributions(r, x, p.perRow)
		return err
	})
	if err != nil {
		return err
	}

	p.measuredAt = b.control.Admissions()
	p.warnIfSmaller()
	return nil
}

// ownNote returns a note whose checksum covers what must be equal on all ranks: the scalars of p.current, and
// its shapes without their first dimensions. Its field available is 1 if this rank has any rows, and 0
// otherwise.
func (p *concatPass) ownNote() (batchNote, error) {
	x := p.current
	if x.tensors == nil || x.borrowed {
		return batchNote{}, nil
	}

	var rowShapes []shapes.Shape
	for _, c := range x.header.Columns {
		rowShape := shapes.Make(c.DType, c.Dimensions...)
		if !rowShape.IsScalar() {
			rowShape.Dimensions[0] = 1
		}
		rowShapes = append(rowShapes, rowShape)
	}
	checksum, err := x.checksumOf(rowShapes, func(c column) bool { return len(c.Dimensions) == 0 })
	return batchNote{available: 1, checksum: checksum}, err
}

// shareHeader gives the ranks without rows the header of the most senior rank that has some.
func (p *concatPass) shareHeader(r round[batchNote]) (err error) {
	if !r.anyNote(func(n batchNote) bool { return n.available == 0 }) {
		return nil
	}

	var header []byte
	root := seniorWithRows(r)
	if r.Group().Rank() == root {
		if header, err = p.current.encodeHeader(); err != nil {
			return err
		}
	}

	header, err = r.broadcast(header, root)
	if err != nil || r.own().available > 0 {
		return err
	}
	return p.current.adoptHeader(header)
}

func (p *concatPass) warnIfSmaller() {
	b := p.dataset.backend
	if b.job.Size() < b.concatSize && b.job.Rank() == 0 {
		b.control.Logger().Warn("the data of the ranks that are gone is missing from training",
			"dataset", p.source.Name(), "step", b.job.Step(), "ranks", b.job.Size())
	}
	b.concatSize = b.job.Size()
}
