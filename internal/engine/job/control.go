package job

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/record"
)

// Control lets other goroutines abort runs. It is safe for concurrent use.
type Control struct {
	Log     *record.Log // receives the spans of a run, and the rank that it is blocked on
	Waiter  Waiter      // may be nil
	cause   atomic.Pointer[error]
	gone    sync.Map    // errors by rank; see SetGone
	anyGone atomic.Bool // spares a run the lookups
}

// A Waiter advances the other work of the process while a run waits.
type Waiter interface {
	// HasOtherWork reports whether Spin may have anything to poll.
	HasOtherWork() bool
	// Spin polls the other work once, and reports whether the run should poll again instead of blocking. It does so
	// only for a limited time in each run, unless restart is set.
	Spin(restart bool) (again bool)
	// Block is called before the run blocks.
	Block()
}

// Abort makes the current run and all later runs return err. Only the first call has an effect and
// returns true.
func (c *Control) Abort(err error) bool { return c.cause.CompareAndSwap(nil, &err) }

// Aborted returns the error passed to Abort, or nil.
func (c *Control) Aborted() error {
	if p := c.cause.Load(); p != nil {
		return *p
	}
	return nil
}

// Err returns the abort error if there is one, and ctx.Err() otherwise.
func (c *Control) Err(ctx context.Context) error {
	if err := c.Aborted(); err != nil {
		return err
	}
	return ctx.Err()
}

// HasOtherWork reports whether the process has work that a waiting run should advance.
func (c *Control) HasOtherWork() bool { return c.Waiter != nil && c.Waiter.HasOtherWork() }

// Spin follows a poll in which a run has found nothing from peer, which may be -1. It advances other work, and
// reports whether the run should poll again. Otherwise the run calls BeforeWait and blocks.
//
// The first Spin of a wait in shared memory sets restart. A wait for the network does not, or a long transfer on a
// slow link would occupy a CPU.
func (c *Control) Spin(peer int, restart bool) (again bool) {
	if c.Waiter == nil || !c.Waiter.Spin(restart) {
		return false
	}
	if c.Log.CollectivePeer() != peer {
		c.Log.SetWaitingFor(peer)
	}
	return true
}

// BeforeWait must be called each time before a run waits for a peer or a GPU, unless it only polls for some
// microseconds. It tells the Waiter, and returns c.Err(ctx).
func (c *Control) BeforeWait(ctx context.Context) error {
	if c.Waiter != nil {
		c.Waiter.Block()
	}
	return c.Err(ctx)
}

// CauseOr returns c.Err(ctx) if it is non-nil, and err otherwise.
func (c *Control) CauseOr(ctx context.Context, err error) error {
	if cause := c.Err(ctx); cause != nil {
		return cause
	}
	return err
}

// SetGone records that rank has exited or closed its group. A run that still needs that rank fails with err.
func (c *Control) SetGone(rank int, err error) {
	c.gone.Store(rank, err)
	c.anyGone.Store(true)
}

// Gone returns the error that was passed to SetGone for rank, or nil.
func (c *Control) Gone(rank int) error {
	if !c.anyGone.Load() {
		return nil
	}
	value, _ := c.gone.Load(rank)
	err, _ := value.(error)
	return err
}
