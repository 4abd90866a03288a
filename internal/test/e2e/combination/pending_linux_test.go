package combination

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/reduce"
)

// pendingTag is a tag that no operation uses.
const pendingTag = 99

// A pendingReceive is started before the operation, like one that waits for a request to stop.
type pendingReceive struct {
	work       *allreduce.Work
	dst        []int32
	endContext context.CancelFunc
}

func (r *rank) startPending(ctx context.Context) error {
	p := &pendingReceive{dst: []int32{poisoned}}
	ctx, p.endContext = context.WithCancel(ctx)
	r.pending = p

	var err error
	p.work, err = r.g.Start(ctx, allreduce.RecvUpToRequest(p.dst, r.previous(), pendingTag))
	return err
}

// cancelPending withdraws the receive with Cancel.
func (r *rank) cancelPending(ctx context.Context) error {
	if !r.pending.work.Cancel() {
		return fmt.Errorf("cannot cancel it; its result is %w", r.pending.work.Wait(ctx))
	}
	return r.replaceWithdrawn(ctx, allreduce.ErrWithdrawn)
}

// endPendingContext withdraws the receive by canceling its context.
func (r *rank) endPendingContext(ctx context.Context) error {
	r.pending.endContext()
	return r.replaceWithdrawn(ctx, context.Canceled)
}

// replaceWithdrawn checks that the receive was withdrawn for the given cause, and that a later one gets the
// message instead.
func (r *rank) replaceWithdrawn(ctx context.Context, cause error) error {
	old := r.pending
	if err := old.work.Wait(ctx); !errors.Is(err, allreduce.ErrWithdrawn) || !errors.Is(err, cause) {
		return fmt.Errorf("got %w, want ErrWithdrawn and %q", err, cause)
	}
	r.reach(withdrawn)
	r.awaitOthers(withdrawn, 0)

	if err := r.startPending(ctx); err != nil {
		return err
	}
	if err := r.answerPending(ctx); err != nil {
		return err
	}
	if old.dst[0] != poisoned {
		return fmt.Errorf("the buffer of the withdrawn receive was overwritten with %d", old.dst[0])
	}
	return nil
}

// keepPending leaves the receive to the ending.
func (r *rank) keepPending(context.Context) error { return nil }

// answerPending sends the message that the next rank waits for, and receives this rank's.
func (r *rank) answerPending(ctx context.Context) error {
	pending := r.pending
	r.pending = nil

	if err := allreduce.SendTagged(ctx, r.g, []int32{int32(r.g.Rank())}, r.next(), pendingTag); err != nil {
		return err
	}
	if err := pending.work.Wait(ctx); err != nil {
		return err
	}
	if got := int(pending.dst[0]); got != r.previous() {
		return fmt.Errorf("got %d, want %d", got, r.previous())
	}
	return nil
}

// timeoutsPerJob bounds the duration of outlastTimeout, in multiples of OpTimeout.
const timeoutsPerJob = 3

// outlastTimeout keeps the receive pending for longer than OpTimeout in both of the ways that must not
// count: while nobody waits for it, and while collectives complete. It then answers it.
func (r *rank) outlastTimeout(ctx context.Context) error {
	const steps = 5
	pause := r.plan.Timeout / (steps - 1)

	// The barrier makes the ranks wake up together, so that none of them times out waiting for another.
	if err := r.g.Barrier(ctx); err != nil {
		return err
	}
	sleep.For(ctx, steps*pause)

	waited := make(chan error, 1)
	work := r.pending.work
	go func() { waited <- work.Wait(ctx) }()
	for range steps {
		sleep.For(ctx, pause)
		if err := allreduce.AllReduce(ctx, r.g, []int32{1}, reduce.Sum); err != nil {
			return err
		}
	}

	if err := r.answerPending(ctx); err != nil {
		return err
	}
	return <-waited
}
