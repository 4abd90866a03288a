package gomlx

import (
	"cmp"
	"iter"
	"math/rand"
	"reflect"
	"slices"

	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
)

// passes holds what a rank remembers from one pass over a train.Dataset to the next.
type passes struct {
	// A dataset may shuffle with a generator that advances with each pass, so a joining rank must
	// repeat the passes over the latest source.
	source  train.Dataset
	repeats int

	// seed is 0 until the ranks have found that they shuffle differently. From then on, each pass over
	// an InMemoryDataset takes the next number as its seed.
	seed int64
}

// A reader reads one pass of a train.Dataset, and can move to the position of the job.
type reader struct {
	dataset *shardedDataset
	source  train.Dataset
	pull    func() (train.Batch, error, bool)
	stop    func()

	repeats int
	seed    int64
	read    int          // batches of this pass, including ahead
	ahead   *train.Batch // nil if it has been taken, or after the end
}

// newReader starts a pass, and sets the dataset's cursor to its beginning.
func newReader(d *shardedDataset, source train.Dataset) *reader {
	r := &reader{dataset: d, source: source}

	if history := &d.backend.state.passes; d.loop != nil {
		same := reflect.ValueOf(source).Comparable() && source == history.source
		if history.repeats++; !same {
			history.repeats = 0
		}
		history.source = source
		r.repeats = history.repeats
	}

	d.cursor.Repeats = r.repeats
	r.restart()
	return r
}

// restart begins another pass. The source is not called until the first read.
func (r *reader) restart() {
	r.close()
	r.read = 0
	r.pull, r.stop = iter.Pull2(func(yield func(train.Batch, error) bool) { r.source.Iter()(yield) })
}

func (r *reader) close() {
	r.discard()
	if r.stop != nil {
		r.stop()
	}
}

func (r *reader) discard() {
	if r.ahead != nil {
		_ = r.ahead.Finalize() // at worst, the garbage collector frees it
		r.ahead = nil
	}
}

// advance reads the next batch into r.ahead.
func (r *reader) advance() error {
	r.discard()
	if err := r.dataset.backend.ctx.Err(); err != nil {
		return err
	}

	data, err, ok := r.pull()
	r.read++
	if ok && err == nil {
		r.ahead = &data
	}
	return err
}

// reseed restarts the pass over an InMemoryDataset in the order that seed selects.
func (r *reader) reseed(seed int64) {
	if source, ok := r.source.(*dataset.InMemoryDataset); ok {
		source.WithRand(rand.New(rand.NewSource(seed)))
	}
	r.seed = seed
	r.restart()
}

// seek moves to the dataset's cursor, if that is not where r is.
func (r *reader) seek() error {
	at := r.dataset.cursor
	if r.seed != at.Seed {
		r.reseed(at.Seed)
	}

	for r.repeats < at.Repeats {
		r.repeats++
		r.dataset.backend.state.passes.repeats = r.repeats
		if at.Seed != 0 {
			continue
		}

		r.restart()
		if err := r.advance(); err != nil {
			return err
		}
	}

	for r.read <= at.Batch {
		if err := r.advance(); err != nil {
			return err
		}
	}
	return nil
}

// takeAhead returns the batch that has been read, of which the caller takes ownership.
func (r *reader) takeAhead() train.Batch {
	data := *r.ahead
	r.ahead = nil
	return data
}

// newSharedBatch returns a batch of which this rank has all rows.
func newSharedBatch(data train.Batch) (*batch, error) {
	rows, err := rowsOf(data)
	if err != nil {
		return nil, err
	}

	x := &batch{header: header{Rows: rows}}
	x.hold(data, 0, rows)
	x.checksum = func() (uint32, error) { return x.checksumOf(true) }
	return x, nil
}

// A sharedPass is a pass of Shard or ShardEval.
type sharedPass struct {
	*reader
	inMemory bool
}

func newSharedPass(d *shardedDataset, source train.Dataset) pass {
	_, inMemory := source.(*dataset.InMemoryDataset)
	p := &sharedPass{reader: newReader(d, source), inMemory: inMemory}

	if history := &d.backend.state.passes; inMemory && history.seed != 0 {
		history.seed++
		d.cursor.Seed = history.seed
		p.reseed(history.seed)
	}
	return p
}

func (p *sharedPass) more() (bool, error) {
	err := p.advance()
	return p.ahead != nil, err
}

func (p *sharedPass) take() (*batch, error) {
	x, err := p.current()
	if err != nil {
		return nil, err
	}

	d := p.dataset
	mayDiffer := p.inMemory && d.cursor.Batch == 0 && d.cursor.Seed == 0 && d.backend.job.Size() > 1
	if !mayDiffer {
		return x, nil
	}

	seed, err := p.commonSeed(x)
	if err != nil || seed == 0 {
		return x, err
	}
	x.release()
	d.backend.state.passes.seed = seed
	d.cursor.Seed = seed
	return p.current()
}

// current returns the batch at the dataset's cursor.
func (p *sharedPass) current() (*batch, error) {
	b := p.dataset.backend
	if err := p.seek(); err != nil {
		return nil, err
	}
	if p.ahead == nil {
		return nil, b.leave(mismatchf("dataset %q ends before batch %d, at which the job is; give all ranks the same data",
			p.source.Name(), p.dataset.cursor.Batch))
	}

	x, err := newSharedBatch(p.takeAhead())
	if err != nil {
		return nil, err
	}
	x.expected = share(x.header.Rows, b.job.Rank(), b.job.Size())
	x.advice = "have read different batches from dataset \"" + p.source.Name() + "\", so some samples would be skipped; " +
		"seed its shuffling and augmentation alike on all ranks (InMemoryDataset.WithRand), load by index with " +
		"Backend.Sample, or use Backend.Concat if each rank has data of its own"
	return x, nil
}

// commonSeed returns a seed for all ranks if their first batches differ, and otherwise 0.
func (p *sharedPass) commonSeed(first *batch) (seed int64, err error) {
	b := p.dataset.backend
	checksum, err := first.checksum()
	if err != nil {
		return 0, err
	}

	own := note{joinedAt: b.job.JoinedAt(), data: uint64(checksum)}
	err = b.job.Exchange(b.ctx, own.encode(), func(_ *allreduce.Group, encoded []ddp.Note) error {
		all := decodeNotes(encoded)
		senior := all[all.senior(false)]

		// A rank that joined later must not change the order for the others.
		seed = 0
		if slices.ContainsFunc(all, func(n note) bool { return n.joinedAt == senior.joinedAt && n.data != senior.data }) {
			seed = 1<<32 + int64(senior.data) // as random as the senior's order, and never 0
		}
		return nil
	})
	return seed, err
}

// A sampledPass is a pass of Sample.
type sampledPass struct {
	dataset *shardedDataset
	sampler *ddp.Sampler
	load    LoadFunc
}

func (p *sampledPass) more() (bool, error) {
	d := p.dataset
	epochEnds := d.cursor.Batch > 0 && d.loop.LoopStep%p.sampler.StepsPerEpoch() == 0
	return !d.byEpochs || !epochEnds, nil
}

func (p *sampledPass) take() (*batch, error) {
	job := p.dataset.backend.job
	indices := slices.Clone(p.sampler.Batch(p.dataset.loop.LoopStep))

	x := &batch{
		header:   header{Rows: len(indices)},
		expected: share(len(indices), job.Rank(), job.Size()),
		advice: "have different samplers, or their function returns different shapes or scalars; " +
			"pass the same size, batch size and seed to ddp.NewSampler on all ranks",
		load: func(first, end int) (train.Batch, error) { return p.load(slices.Clone(indices[first:end])) },
	}
	x.checksum = func() (uint32, error) {
		sum, err := x.checksumOf(false)
		return preempt.UpdateCRC32(sum, mem.Of(indices).Bytes()), err
	}

	// A rank without rows loads one to learn the shapes.
	if err := x.fetch(x.expected.First, max(x.expected.End, 1)); err != nil {
		return nil, err
	}
	return x, nil
}

func (p *sampledPass) close() {}

// A concatPass is a pass of Concat.
type concatPass struct {
	*reader
	spec any // of this rank's latest batch
	size int // of the job, at the latest batch
}

func newConcatPass(d *shardedDataset, own train.Dataset) pass {
	return &concatPass{reader: newReader(d, own)}
}

// more cannot tell whether other ranks have data.
func (p *concatPass) more() (bool, error) { return true, p.advance() }

func (p *concatPass) take() (*batch, error) {
	x, err := p.ownBatch()
	if err != nil {
		return nil, err
	}
	if err := p.measure(x); err != nil {
		return nil, err
	}

	job := p.dataset.backend.job
	if job.Size() < p.size && job.Rank() == 0 {
		job.Logger().Warn("the remaining data of the ranks that are gone is missing from this pass",
			"dataset", p.source.Name(), "batch", p.dataset.cursor.Batch, "ranks", job.Size())
	}
	p.size = job.Size()

	if x.header.Rows == 0 {
		return nil, nil
	}
	return x, nil
}

// ownBatch returns a batch with the rows of this rank, which has none after the end of its data.
func (p *concatPass) ownBatch() (*batch, error) {
	if err := p.seek(); err != nil {
		return nil, err
	}

	x := &batch{
		spec:         p.spec,
		concatenated: true,
		advice:       "have batches that cannot be concatenated; only their first dimensions may differ, so pad them to a fixed size",
	}
	x.checksum = func() (uint32, error) { return x.checksumOf(false) }
	if p.ahead == nil {
		return x, nil
	}

	data := p.takeAhead()
	rows, err := rowsOf(data)
	if err != nil {
		return nil, err
	}
	x.hold(data, 0, rows)
	p.spec = data.Spec
	return x, nil
}

// measure completes the header of x with the rows of all ranks. GoMLX needs it to build the graph.
func (p *concatPass) measure(x *batch) error {
	b := p.dataset.backend
	own := note{joinedAt: b.job.JoinedAt(), available: x.available()}

	var ownHeader, received []byte
	if own.available > 0 {
		checksum, err := x.checksum()
		if err != nil {
			return err
		}
		own.data = uint64(checksum)
	}

	err := b.job.Exchange(b.ctx, own.encode(), func(g *allreduce.Group, encoded []ddp.Note) (err error) {
		all := decodeNotes(encoded)
		root := all.senior(true)
		someLackHeader := slices.Contains(all.available(), 0)

		if someLackHeader && root >= 0 {
			if g.Rank() == root {
				if ownHeader, err = x.encodeHeader(); err != nil {
					return err
				}
			}
			received, err = allreduce.BroadcastBytes(b.ctx, g, ownHeader, root)
		}

		err = cmp.Or(err, all.compareData(g.Rank(), x))
		x.expected = x.partOf(g.Rank(), all.available())
		return err
	})

	if err == nil && own.available == 0 && x.expected.Rows > 0 {
		err = x.adoptHeader(received)
	}
	x.header.Rows = x.expected.Rows
	return err
}
