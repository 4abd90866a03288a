package gomlx

import (
	"fmt"
	"math/rand"
	"slices"

	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/allreduce"
)

// Shard returns a dataset whose batches are those of source, divided among the ranks along their first
// axis. Pass it directly to one of loop's Run methods, which then return the errors of [ddp.Job.Next].
// Its batches hold no data, so apply other transformations and prefetching to source instead.
//
// A tensor that the graph uses as a table, such as class weights, goes to all ranks whatever its length.
//
// source must yield the same batches on all ranks, or the step fails with allreduce.ErrMismatch. Its
// order may change from pass to pass: a rank that has missed some passes starts new ones until it finds
// that of the others. If source is a shuffled *dataset.InMemoryDataset whose orders still differ, Shard
// gives it a common seed and logs that. If all ranks that have read source are gone, and it would repeat one of
// their orders although its passes differ, the step fails too. A new seed for each run avoids that.
//
// Every rank reads all of source, and a joining rank reads up to the job's position in the current pass
// while the others wait. [Backend.Sample] avoids both.
func (b *Backend) Shard(loop *train.Loop, source train.Dataset) train.Dataset {
	return b.newDataset(loop, source.Name(), func(d *shardedDataset) pass { return newSharedPass(d, source) })
}

// ShardEval is [Backend.Shard] for the passes of a trainer that do not train: Trainer.Eval and
// norm.UpdateBatchNormAverages. All ranks must make these calls together, and all get the result of one
// process, even if some fail. Without ShardEval, each rank that makes them does all the work by itself.
//
// A joining rank makes the calls that precede the program's first step by itself, on its initial model.
// After [Backend.Register], its program is past that model, so such a call is an error.
func (b *Backend) ShardEval(trainer *train.Trainer, source train.Dataset) train.Dataset {
	return &shardedDataset{
		backend: b,
		name:    source.Name(),
		trainer: trainer,
		local:   source,
		open:    func(d *shardedDataset) pass { return newSharedPass(d, source) },
	}
}

// orders holds what a rank needs to find the order in which the job reads a dataset. It is part of the
// job's position.
type orders struct {
	Passes int     // over all datasets
	Seeds  []int64 // that datasets have been given, latest first

	// Repeated has an entry for the order of each pass, which tells whether another pass has had it too.
	Repeated map[uint32]bool
}

// record adds a pass to o.Repeated.
func (o *orders) record(order uint32) {
	if o.Repeated == nil {
		o.Repeated = map[uint32]bool{}
	}
	if _, seen := o.Repeated[order]; seen || len(o.Repeated) < maxOrders {
		o.Repeated[order] = seen
	}
}

const (
	// maxSeeds limits orders.Seeds, for programs that create a dataset for each epoch.
	maxSeeds = 8
	// maxOrders limits orders.Repeated. It keeps the earliest, since only the first pass of a dataset matters.
	maxOrders = 4096
	// unseenPasses allows for the passes that a program makes without the backend, as to evaluate on rank 0.
	unseenPasses = 16
)

// A sharedPass is a pass of Shard or ShardEval. It is identified by the checksum of its first batch.
type sharedPass struct {
	reader
	*Backend
	cursor   *cursor
	inMemory *dataset.InMemoryDataset // the source, if it is one
	joins    bool                     // the next batch is this rank's first in the job
}

func newSharedPass(d *shardedDataset, source train.Dataset) pass {
	p := &sharedPass{reader: reader{ctx: d.backend.ctx, source: source}, Backend: d.backend, cursor: &d.cursor}
	p.inMemory, _ = source.(*dataset.InMemoryDataset)
	return p
}

func (p *sharedPass) more() (bool, error) {
	p.joins = p.isJoining()
	err := p.advance()

	// A rank that joins in this step needs the order even if this one fails before they compare theirs.
	if isFirst := p.read == 1; isFirst && err == nil {
		p.cursor.Order, err = p.order()
	}
	return p.ahead != nil, err
}

func (p *sharedPass) take() (*batch, error) {
	var err error
	switch {
	case p.cursor.Batch == 0:
		err = p.begin()
	case p.read <= p.cursor.Batch: // this rank has not read the current batch, whose index is Batch
		err = p.catchUp()
	}
	if err != nil {
		return nil, err
	}

	if p.ahead == nil {
		return nil, p.leave(mismatchf("dataset %q ends before batch %d, at which the job is; give all ranks the same data",
			p.source.Name(), p.cursor.Batch))
	}

	x := p.takeAhead()
	x.advice = "have read " + p.differentBatches()
	return x, nil
}

// differentBatches ends the errors for ranks that disagree on the data.
func (p *sharedPass) differentBatches() string {
	return fmt.Sprintf("different batches from dataset %q, so some samples would be skipped; seed its "+
		"shuffling and augmentation alike on all ranks (InMemoryDataset.WithRand) and anew for each epoch, since a joining "+
		"rank skips the earlier ones; pass any selection of samples to Backend.Register; if batches depend on timing or "+
		"on the step, load independent samples by index with Backend.Sample; "+
		"Backend.Concat is only for ranks that have no samples in common, and adds up their batch sizes", p.source.Name())
}

// begin brings all ranks to the order of the most senior one, and records it.
func (p *sharedPass) begin() error {
	history := &p.state.position.Orders
	history.Passes++

	if err := p.agreeOnOrder(); err != nil {
		return err
	}
	order, err := p.order()
	if err != nil {
		return err
	}

	p.cursor.Order = order
	history.record(order)
	p.markRead(order)
	return nil
}

// agreeOnOrder implements begin. If ranks of equal age cannot agree, the step will report the difference.
func (p *sharedPass) agreeOnOrder() error {
	own, err := p.firstNote()
	if err != nil {
		return err
	}
	all, err := p.compareOrders(own)
	if err != nil {
		return err
	}
	if all.senior.doubtful {
		if err := p.requireFixedOrder(); err != nil {
			return err
		}
	}

	// A rank may only have missed some passes. One that already has the order finds it at once.
	want := all.senior.order
	mustFollow := all.isJunior || p.joins
	order, err := p.findOrder(want)
	if err == nil && all.someDiffer {
		all, err = p.compareOrders(orderNote{order: order})
	}

	switch {
	case err != nil:
		return err
	case all.seniorsDiffer && p.inMemory != nil: // a rank that joined later must not change the order for the others
		return p.reseed(int64(all.senior.order)) // any number will do that all ranks know
	case mustFollow:
		return p.requireOrder(order, want)
	default:
		return nil
	}
}

// requireOrder leaves the job unless this rank has found the wanted order. The step would compare the batches too,
// but the ranks that have that order may be gone by then.
func (p *sharedPass) requireOrder(order, want uint32) error {
	if order == want {
		return nil
	}
	return p.leave(mismatchf("this rank and the older ones have read %s", p.differentBatches()))
}

// markRead notes that this rank has itself read a pass with an order of the job.
func (p *sharedPass) markRead(order uint32) {
	if _, recorded := p.state.position.Orders.Repeated[order]; recorded {
		p.ordersRead[order] = true
	}
}

// mayBeBehind reports whether only other ranks have read a pass with the given order, and only one. This rank's
// dataset may then be at its first pass, where theirs had moved on.
func (p *sharedPass) mayBeBehind(order uint32) bool {
	repeated, recorded := p.state.position.Orders.Repeated[order]
	return recorded && !repeated && !p.ordersRead[order]
}

// requireFixedOrder leaves the job unless the next pass has the order of the current one, so that it does not
// matter how many the job has made.
func (p *sharedPass) requireFixedOrder() error {
	current, err := p.order()
	if err == nil {
		err = p.restart()
	}
	if err != nil {
		return err
	}

	if next, err := p.order(); err != nil || next == current {
		return err
	}
	return p.leave(errorf(allreduce.ErrPeerLost, "all ranks that have read dataset %q are gone, and it would repeat one of "+
		"their shuffles; seed it before each run (InMemoryDataset.WithRand) with a number that never repeats", p.source.Name()))
}

// order returns the checksum of the batch that has been read, or 0 at the end.
func (p *sharedPass) order() (uint32, error) {
	if p.ahead == nil {
		return 0, nil
	}
	return p.ahead.checksum()
}

// An orderNote is what the ranks tell each other at the start of a pass.
type orderNote struct {
	order    uint32
	doubtful bool // see mayBeBehind
}

// firstNote returns this rank's note before it has looked for another order.
func (p *sharedPass) firstNote() (orderNote, error) {
	if p.joins { // the order has come with the state
		return orderNote{order: p.cursor.Order}, nil
	}

	order, err := p.order()
	return orderNote{order: order, doubtful: p.mayBeBehind(order)}, err
}

// A comparison describes the orders of all ranks.
type comparison struct {
	senior        orderNote // of the most senior rank
	someDiffer    bool      // from its order
	seniorsDiffer bool      // some of those are equally senior
	isJunior      bool      // this rank has joined later than the most senior one
}

func (p *sharedPass) compareOrders(own orderNote) (all comparison, err error) {
	err = transact(p.Backend, forPass, own, func(r round[orderNote]) error {
		senior := r.Senior()
		all = comparison{senior: r.notes[senior], isJunior: r.IsJunior(r.Group().Rank(), senior)}
		for rank, other := range r.notes {
			if other.order != all.senior.order {
				all.someDiffer = true
				all.seniorsDiffer = all.seniorsDiffer || !r.IsJunior(rank, senior)
			}
		}
		return nil
	})
	return all, err
}

// reseed gives the source the same seed on all ranks.
func (p *sharedPass) reseed(seed int64) error {
	if p.job.Rank() == 0 {
		p.job.Logger().Info("shuffling the dataset with one seed on all ranks", "dataset", p.source.Name())
	}

	history := &p.state.position.Orders
	history.Seeds = slices.Insert(history.Seeds, 0, seed)
	history.Seeds = history.Seeds[:min(len(history.Seeds), maxSeeds)]
	return p.restartWith(seed)
}

func (p *sharedPass) restartWith(seed int64) error {
	p.close()
	p.inMemory.WithRand(rand.New(rand.NewSource(seed)))
	return p.advance()
}

// findOrder starts passes until one has the wanted order, or gives up, and returns the order of the last. A dataset
// that shuffles draws from a generator that advances with each pass, and which the job may have seeded.
func (p *sharedPass) findOrder(want uint32) (order uint32, err error) {
	history := p.state.position.Orders
	passes := unseenPasses
	if p.job.JoinedAt() > 0 {
		passes += 2 * history.Passes // an unseen pass may follow each one
	}

	order, err = p.search(want, passes)
	if order == want || err != nil {
		return order, err
	}

	// Only a rank that joined later can have missed a call of reseed.
	if p.inMemory == nil || p.job.JoinedAt() == 0 {
		return order, nil
	}
	for _, seed := range history.Seeds {
		if err := p.restartWith(seed); err != nil {
			return 0, err
		}
		if order, err = p.search(want, passes); order == want || err != nil {
			break
		}
	}
	return order, err
}

// search tries the current pass and the given number of further ones.
func (p *sharedPass) search(want uint32, passes int) (order uint32, err error) {
	for ; ; passes-- {
		if order, err = p.order(); err != nil {
			return 0, err
		}
		p.markRead(order)
		if order == want || passes == 0 {
			return order, nil
		}

		if err := p.restart(); err != nil {
			return 0, err
		}
	}
}

// catchUp moves a joining rank to the job's batch.
func (p *sharedPass) catchUp() error {
	order, err := p.findOrder(p.cursor.Order)
	if err == nil {
		err = p.requireOrder(order, p.cursor.Order)
	}
	for err == nil && p.ahead != nil && p.read <= p.cursor.Batch {
		err = p.advance()
	}
	return err
}
