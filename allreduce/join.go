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

// Join meets the other ranks and returns the group of all. All ranks must call it. It ends when all have
// joined, at ctx's end or after Config.JoinTimeout, whichever comes first; while it waits it logs who is
// missing. Ranks whose version or settings differ all get an error that names
// the setting and both values. If one fails once all have met, each gets a
// *RankError that names it.
//
// A process may join any number of times, one after the other or at once; groups that are joined at
// once need Names of their own. A rank that dies before all have come may be started again. One that is
// started again later, while the others go on without it, is let in by them with [Group.Grow]; its Join
// waits for that.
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
		c.Logger.Info("joined", "ranks", c.WorldSize, "hosts", hosts, "transport", i.Transport, "network", i.Network, "reason", i.Reason)
	}
	if c.Rank == 0 {
		g.warnOfFallbacks()
	}
	if c.Rank == 0 && c.Hint != nil {
		g.logHintOutcome()
	}
	if hosts > 1 && len(g.world.Token(c.Token)) == 0 {
		c.Logger.Warn("job has no token, so any process that can reach its ports can join; set RINGO_TOKEN to the same secret on all ranks", "rank", c.Rank, "hosts", hosts)
	}
	return g, nil
}

// joinContext bounds ctx by Config.JoinTimeout.
func (c *Config) joinContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.JoinTimeout <= 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, c.JoinTimeout, fmt.Errorf("%w after %v", ErrTimeout, c.JoinTimeout))
}

// join enters the world and meets the others there. A store that ends meanwhile was an earlier
// group's, or its rank will be started again: the ranks then meet in the next.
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

// tryJoin enters the world that there is now, and meets the others there.
func tryJoin(ctx context.Context, c Config) (*Group, error) {
	w, err := membership.Acquire(ctx, membership.Config{Store: c.Store, Launch: c.launch, Log: c.Logger})
	if err != nil {
		return nil, err
	}
	g, err := joinNextGeneration(ctx, w, c)
	if releaseErr := w.Release(); err != nil { // else the group stays
		return nil, errors.Join(err, releaseErr)
	}
	return g, nil
}

// joinNextGeneration makes the group with the ranks that come to the same meeting. Meetings of one name are
// numbered: the first that has not been held yet is this one.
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

// joinGeneration makes the group of the first meeting from turn on in which this process does not take part yet.
func joinGeneration(ctx context.Context, w *membership.World, c Config, generation int) (*Group, error) {
	for ; ; generation++ {
		name := fmt.Sprintf("%s/%d", c.Name, generation)
		id, err := agreeOnGroupID(ctx, w, name)
		if err != nil {
			return nil, err
		}
		w.Retain()
		f := &bootstrap{cfg: c, world: w, id: id, allGather: storeAllGather(w, &c, name), launchRank: c.Rank}
		if g, err := f.run(ctx); !errors.Is(err, membership.ErrAlreadyJoined) { // as when this process joins twice at once
			return g, err
		}
	}
}

// agreeOnGroupID agrees on a group's number: the first rank to come chooses it.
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

// allGatherFunc has the ranks of a group that is being founded tell each other something. It returns what
// each said, by rank.
type allGatherFunc func(ctx context.Context, phase string, value []byte) ([][]byte, error)

// storeAllGather is the consult of ranks that have only the store in common.
func storeAllGather(w *membership.World, c *Config, name string) allGatherFunc {
	rank, ranks := c.Rank, c.WorldSize
	return func(ctx context.Context, phase string, value []byte) ([][]byte, error) {
		start := time.Now()
		return w.Exchange(ctx, membership.Exchange{Name: phase + "/" + name, Rank: rank, WorldSize: ranks, Value: value,
			OnWait: func(missing []int) {
				if rank == 0 || missing[0] == 0 && rank == 1 {
					c.Logger.Info(phase+": "+rendezvous.FormatMissing(ranks, missing), "elapsed", time.Since(start).Round(time.Second))
				}
			}})
	}
}
