package gomlx

import (
	"context"
	"iter"
	"sync"

	"github.com/gomlx/gomlx/ml/train"
)

// A reader reads a train.Dataset one batch ahead. The adapter must know that there is another batch before it
// starts a step with Job.Next.
type reader struct {
	ctx    context.Context
	source train.Dataset
	pull   func() (train.Batch, error, bool)
	stop   func()

	read  int    // the batches of this pass, including ahead
	ahead *batch // nil once it has been taken, and after the end
}

// advance reads the next batch into r.ahead. It begins a pass if none is open.
func (r *reader) advance() error {
	r.discard()
	if err := r.ctx.Err(); err != nil {
		return err
	}
	if r.pull == nil {
		r.pull, r.stop = iter.Pull2(r.source.Iter())
	}

	data, err, ok := r.pull()
	r.read++
	if !ok || err != nil {
		return err
	}
	r.ahead, err = newSharedBatch(data)
	return err
}

// skipTo reads on until r.ahead is the batch with the given index, or the pass has ended.
func (r *reader) skipTo(index int) error {
	for r.ahead != nil && r.read <= index {
		if err := r.advance(); err != nil {
			return err
		}
	}
	return nil
}

// takeAhead returns r.ahead, of which the caller takes ownership.
func (r *reader) takeAhead() *batch {
	x := r.ahead
	r.ahead = nil
	return x
}

func (r *reader) discard() {
	if x := r.takeAhead(); x != nil {
		x.release()
	}
}

// close ends the pass.
func (r *reader) close() {
	r.discard()
	if r.stop != nil {
		r.stop()
	}
}

// newSharedBatch returns a batch of which this rank has all rows.
func newSharedBatch(data train.Batch) (*batch, error) {
	x, err := newBatch(data)
	if err != nil {
		return nil, err
	}

	x.checksum = sync.OnceValues(x.checksumWithRows)
	return x, nil
}
