package allreduce

import (
	"context"
	"errors"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/observe"
)

// Close is [Group.CloseContext] with a context that is never done.
func (g *Group) Close() error { return g.CloseContext(context.Background()) }

// CloseContext leaves the group and releases its goroutines, file descriptors and staging memory,
// whatever it returns. Memory from [Alloc] stays valid. An embedded store moves to another rank when its
// process closes its last group. A second call waits for the first and returns [ErrClosed]. If its ctx is
// done before that, the error also matches ctx.Err(), and the first call continues.
//
// If it returns nil, everything that this rank has sent has reached the peers, even if this process and
// its host disappear at once. It waits for that, and for the peers with which it has exchanged messages
// to answer, which they do in the background. It is not a barrier: ranks may close in any order.
// Operations that this rank has completed still succeed on its peers. A later one that needs it fails with
// [ErrPeerLeft], also during the wait, which aborts the group unless it is a receive or a probe.
//
// The wait can last until a late peer receives the data, and is logged after Config.WarnAfter. If ctx is
// done or Config.OpTimeout expires first, CloseContext aborts the group and reports what it could not
// deliver; a store that does not respond can add a few seconds. It withdraws unmatched receives, and
// aborts the group if any other operation is queued or running here.
//
// It returns [ErrMismatch] if this rank's collectives differ from those of the first rank that closed, or
// if it knows of a message that was never received; see "Mismatched calls" in the package comment. If the
// group is aborted, it does not wait, and returns the cause wrapped in [ErrAborted]. If Shrink or Grow has
// replaced the group, it returns nil. So it does for the nil group of a rank that [Group.Split] or
// [Group.Sub] has left out.
func (g *Group) CloseContext(ctx context.Context) error {
	if g == nil {
		return nil
	}

	if first := !g.closing.Swap(true); first {
		defer close(g.closed)
		return g.close(ctx)
	}

	select {
	case <-g.closed:
	case <-ctx.Done():
	}

	// If both channels are ready, prefer g.closed: the error must not suggest that the first call is still running.
	select {
	case <-g.closed:
		return ErrClosed
	default:
		return ctxerr.Wrap(ctx, ErrClosed)
	}
}

func (g *Group) close(ctx context.Context) error {
	g.interruptForClose() // makes a running collective release g.mu

	g.progress.BeginWait()
	defer g.progress.EndWait()

	g.mu.Lock()
	// Leave also succeeds for a replaced group, whose peers no longer read what a flush would wait for.
	wasUsable := g.health.Err() == nil
	leaveErr := g.log.Control(ctx, observe.Close, func() error {
		err := g.conns.Leave(ctx, g.p2p)
		if wasUsable && err == nil {
			// All messages have been confirmed, and no failure detector would end this wait anymore.
			ctx, cancel := context.WithTimeout(ctx, g.cfg.PeerTimeout)
			defer cancel()
			g.p2p.Flush(ctx)
		}
		return err
	})

	if g.cfg.OpTimeout > 0 { // limits the wait for the ranks that have to follow an embedded store
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, g.cfg.OpTimeout)
		defer cancel()
	}
	connsErr := g.conns.Close(ctx, g.releaseBuffers)
	g.mu.Unlock()

	// The worker needs g.mu to fail the remaining work. The recorder closes last, so that observers
	// receive no event after GroupClosed.
	g.queue.close()
	g.cfg.notifier.closed()
	recorderErr := g.recorder.Close()
	return errors.Join(leaveErr, connsErr, recorderErr)
}

// interruptForClose makes this rank's operations fail with ErrClosed. It aborts the group on the other
// ranks only if they may be waiting for one of these operations.
func (g *Group) interruptForClose() {
	cause := g.health.Blame(g.rank, ErrClosed)
	if g.log.Running() != 0 || g.queue.busy.Load() || g.p2p.Busy() {
		g.health.Publish(cause)
	} else {
		g.conns.Interrupt(cause) // in case an operation is about to start
	}
}

// releaseBuffers drops all bindings and registrations of the caller's memory. The caller holds g.mu,
// and has closed the connections.
func (g *Group) releaseBuffers() error {
	err := g.p2p.Close()
	g.last.binding.Release()
	g.abandonInFlight()
	return errors.Join(err, g.buffers.Close())
}
