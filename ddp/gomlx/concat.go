package gomlx

import "github.com/gomlx/gomlx/ml/train"

// Concat returns a dataset for ranks that each read data of their own. The batch of a step is the
// concatenation of the next batch of each rank's own, in the order of the ranks, so the batch size
// grows with their number. The batches may differ in length, but not in their other dimensions or their
// scalars. A pass ends when all ranks have reached the end of theirs.
//
// No other rank can read the data of a rank that fails. The step is repeated without it, its remaining
// data is missing from training, and a warning is logged. To wait for a replacement after that step,
// set the job's MinSize to its size. A rank that joins during RunEpochs contributes from the next epoch on,
// so that no sample counts twice. In other runs, it starts at once with its first batch.
//
// Pass the result directly to one of loop's Run methods, as with [Backend.Shard].
func (b *Backend) Concat(loop *train.Loop, own train.Dataset) train.Dataset {
	b.state.models.unverifiedData = true
	return b.newDataset(loop, own.Name(), func(d *shardedDataset) pass {
		return &concatPass{reader: reader{ctx: b.ctx, source: own}, dataset: d}
	})
}

// A concatPass is a pass of Concat.
type concatPass struct {
	reader
	dataset *shardedDataset

	current    *batch // from more until take
	measuredAt int    // the job's admissions when the ranks counted its rows, or -1
	spec       any    // of this rank's latest batch
	sitsOut    bool   // this rank has joined in the middle of the epoch
}

func (p *concatPass) more() (bool, error) {
	if err := p.readOwn(); err != nil {
		return false, err
	}

	// The other ranks have already found that the pass continues.
	if p.dataset.backend.isJoining() {
		p.measuredAt = -1
		return true, nil
	}

	err := p.measure()
	return p.current.header.Rows > 0, err
}

func (p *concatPass) take() (*batch, error) {
	d := p.dataset
	if p.measuredAt < 0 && d.byEpochs && d.cursor.Batch > 0 {
		p.sitsOut = true
		p.current.release()
	}

	if p.measuredAt != d.backend.job.Admissions() {
		if err := p.measure(); err != nil {
			return nil, err
		}
	}
	if p.current.header.Rows == 0 { // the last rank with data has just left
		return nil, nil
	}
	return p.current, nil
}

// readOwn makes p.current a batch with the rows of this rank, which has none after the end of its data.
func (p *concatPass) readOwn() error {
	if !p.sitsOut {
		if err := p.advance(); err != nil {
			return err
		}
	}

	x := p.takeAhead()
	if x == nil {
		x = &batch{spec: p.spec}
	}
	x.concatenated = true
	x.checksum = func() (uint32, error) { return x.checksumOf(withoutRows) }
	x.advice = "have batches that cannot be concatenated; only their first dimensions may differ, so pad them to a fixed size"

	p.spec = x.spec
	p.current = x
	return nil
}

// measure completes the header of p.current with the rows of all ranks. GoMLX needs it to build the graph.
func (p *concatPass) measure() error {
	b, x := p.dataset.backend, p.current
	own := batchNote{available: x.available()}
	if own.available > 0 {
		checksum, err := x.checksum()
		if err != nil {
			return err
		}
		own.checksum = checksum
	}

	var header []byte
	err := transact(b, forConcat, own, func(r round[batchNote]) (err error) {
		if err := requireSameBatch(r, x); err != nil {
			return err
		}
		x.expected = ownPart(r, x)
		header, err = p.shareHeader(r)
		return err
	})
	if err != nil {
		return err
	}

	if own.available == 0 && x.expected.Rows > 0 {
		if err := x.adoptHeader(header); err != nil {
			return err
		}
	}
	x.header.Rows = x.expected.Rows
	p.measuredAt = b.job.Admissions()
	p.warnIfSmaller()
	return nil
}

// shareHeader returns the header of the most senior rank with rows, if some rank has none.
func (p *concatPass) shareHeader(r round[batchNote]) (header []byte, err error) {
	root := seniorWithRows(r)
	if root < 0 || !r.anyNote(func(n batchNote) bool { return n.available == 0 }) {
		return nil, nil
	}

	if r.Group().Rank() == root {
		if header, err = p.current.encodeHeader(); err != nil {
			return nil, err
		}
	}
	return r.broadcast(header, root)
}

func (p *concatPass) warnIfSmaller() {
	b := p.dataset.backend
	if b.job.Size() < b.concatSize && b.job.Rank() == 0 {
		b.job.Logger().Warn("the data of the ranks that are gone is missing from training",
			"dataset", p.source.Name(), "step", b.job.Step(), "ranks", b.job.Size())
	}
	b.concatSize = b.job.Size()
}
