package allreduce

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/ringo-ccl/ringo/internal/locality"
	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// Join returns a group of all ranks of the job. Every rank must call it. It blocks until all ranks
// have joined, ctx is done or Config.JoinTimeout expires, and periodically logs the missing ranks.
//
// If the ranks' versions or settings differ, all ranks get an error that names the setting and both
// values. If a rank fails after the rendezvous, the others get a [*RankError] that identifies it,
// from Join or from their first operation.
//
// A process may call Join any number of times; concurrent calls need distinct values of
// Config.Name. A rank that fails before the rendezvous is complete can simply be restarted. If it
// is restarted later, its Join blocks until the surviving ranks admit it with [Group.Grow].
func Join(ctx context.Context, c Config) (*Group, error) {
	c, err := c.complete()
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.joinContext(ctx)
	defer cancel()
	if c.location, err = locality.Detect(ctx, os.Getenv, c.Hint); err != nil {
		c.Logger.Warn("cannot fully determine this rank's location in the cluster", "rank", c.Rank, "cause", err)
	}
	g, err := join(ctx, c)
	if err != nil {
		return nil, fmt.Errorf("join as rank %d of %d: %w", c.Rank, c.WorldSize, err)
	}
	hosts := len(groupRanks(g.members, (*member).machine))
	if i := g.Info(); hosts > 1 && c.Rank == 0 {
		c.Logger.Info("joined", "ranks", c.WorldSize, "hosts", hosts,
			"transport", i.Transport, "network", i.Network, "reason", i.Reason)
	}
	if c.Rank == 0 {
		g.warnOfFallbacks()
	}
	if c.Rank == 0 && c.Hint != nil {
		g.logHintOutcome()
	}
	if hosts > 1 && len(g.world.Token(c.Token)) == 0 {
		c.Logger.Warn("job has no token, so any process that can reach its ports can join; "+
			"set RINGO_TOKEN to the same secret on all ranks", "rank", c.Rank, "hosts", hosts)
	}
	return g, nil
}

// joinContext returns ctx limited by Config.JoinTimeout.
func (c *Config) joinContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.JoinTimeout <= 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, c.JoinTimeout, fmt.Errorf("%w after %v", ErrTimeout, c.JoinTimeout))
}

// join calls tryJoin, and retries if the store shuts down during the rendezvous. That happens if
// the store belonged to an earlier group, or if the rank that serves it is being restarted.
func join(ctx context.Context, c Config) (*Group, error) {
	var firstErr error
	for {
		g, err := tryJoin(ctx, c)
		if err == nil {
			return g, nil
		}
		storeGone := errors.Is(err, rendezvous.ErrClosed) || errors.Is(err, rendezvous.ErrLost)
		if !storeGone || c.Store != nil || errors.As(err, new(*RankError)) || ctx.Err() != nil {
			return nil, errors.Join(err, firstErr)
		}
		if firstErr == nil {
			firstErr = err
			c.Logger.Info("rendezvous store shut down during bootstrap, waiting for it to restart", "rank", c.Rank, "cause", err)
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// tryJoin connects to the store and bootstraps a group through it.
func tryJoin(ctx context.Context, c Config) (*Group, error) {
	w, err := membership.Acquire(ctx, membership.Config{Store: c.Store, Launch: c.launch, Log: c.Logger})
	if err != nil {
		return nil, err
	}
	g, err := joinNextGeneration(ctx, w, c)
	if releaseErr := w.Release(); err != nil { // on success, the group holds its own reference
		return nil, errors.Join(err, releaseErr)
	}
	return g, nil
}

// joinNextGeneration joins the first rendezvous for c.Name that has not completed. Successive
// groups with the same name have generation numbers starting at 1.
func joinNextGeneration(ctx context.Context, w *membership.World, c Config) (*Group, error) {
	completed, err := w.Store().List(ctx, membership.ResultKey("members/"+c.Name+"/"))
	if err != nil {
		return nil, err
	}
	if len(completed) > 0 && c.WorldSize > 1 {
		return joinOrAwaitAdmission(ctx, w, c, len(completed)+1)
	}
	return joinGeneration(ctx, w, c, len(completed)+1)
}

// joinGeneration bootstraps the group of the given generation, or of the first later one that this
// process has not already joined.
func joinGeneration(ctx context.Context, w *membership.World, c Config, generation int) (*Group, error) {
	for ; ; generation++ {
		name := fmt.Sprintf("%s/%d", c.Name, generation)
		id, err := agreeOnGroupID(ctx, w, name)
		if err != nil {
			return nil, err
		}
		w.Retain()
		f := &bootstrap{cfg: c, world: w, id: id, allGather: storeAllGather(w, &c, name), launchRank: c.Rank}
		// ErrAlreadyJoined means that a concurrent Join in this process came first.
		if g, err := f.run(ctx); !errors.Is(err, membership.ErrAlreadyJoined) {
			return g, err
		}
	}
}

// agreeOnGroupID returns the random ID of the named group. The first rank to arrive chooses it.
func agreeOnGroupID(ctx context.Context, w *membership.World, name string) (uint64, error) {
	var value [8]byte
	rand.Read(value[:])
	id, err := w.Store().Put(ctx, "group/"+name, value[:])
	if err != nil {
		return 0, err
	}
	if len(id) != len(value) {
		return 0, fmt.Errorf("store key group/%s holds %d bytes, want 8; is another application using the store?", name, len(id))
	}
	return binary.LittleEndian.Uint64(id), nil
}

// An allGatherFunc is an out-of-band allgather for use during bootstrap. It returns the value of
// each rank. phase distinguishes the exchanges of one bootstrap.
type allGatherFunc func(ctx context.Context, phase string, value []byte) ([][]byte, error)

// storeAllGather returns an allGatherFunc that communicates through the store.
func storeAllGather(w *membership.World, c *Config, name string) allGatherFunc {
	rank, ranks := c.Rank, c.WorldSize
	return func(ctx context.Context, phase string, value []byte) ([][]byte, error) {
		start := time.Now()
		return w.Exchange(ctx, membership.Exchange{Name: phase + "/" + name, Rank: rank, WorldSize: ranks, Value: value,
			OnWait: func(missing []int) {
				if rank == 0 || missing[0] == 0 && rank == 1 {
					c.Logger.Info(phase+": "+rendezvous.FormatMissing(ranks, missing),
						"elapsed", time.Since(start).Round(time.Second))
				}
			}})
	}
}
