package allreduce

import (
	"context"
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/locality"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

// Join returns a group of all ranks of the job. Every rank must call it. It blocks until all ranks
// have joined, ctx is done or Config.JoinTimeout expires, and periodically logs the missing ranks.
//
// If the ranks' versions or settings differ, all ranks get an error that names the setting and both
// values. If a rank fails after the rendezvous, the others get a [*RankError] that identifies it,
// from Join or from their first operation.
//
// A process may call Join any number of times; groups that are open at the same time should have
// distinct values of Config.Name.
//
// A rank that fails before the rendezvous is complete can simply be restarted. If it
// is restarted later, its Join blocks until the surviving ranks admit it with [Group.Grow]. The
// same applies to an additional rank, whose world size only has to exceed its rank.
func Join(ctx context.Context, c Config) (*Group, error) {
	c, err := c.complete()
	if err != nil {
		return nil, err
	}
	limited, cancel := c.joinContext(ctx)
	defer cancel()
	if c.location, err = locality.Detect(limited, os.Getenv, c.Hint); err != nil {
		c.Logger.Warn("cannot fully determine this rank's location in the cluster", "rank", c.Rank, "cause", err)
	}
	store := membership.Config{Store: c.Store, Launch: c.launch, Name: c.Name, PeerTimeout: c.PeerTimeout, Log: c.Logger}
	mesh, err := bootstrap.Join(limited, store, c.bootstrap())
	if err != nil {
		return nil, fmt.Errorf("join as rank %d of %d: %w", c.Rank, c.WorldSize, ctxerr.Wrap(ctx, err))
	}
	g, hosts := newGroup(&c, mesh), mesh.NumHosts()
	if i := g.Info(); hosts > 1 && c.Rank == 0 {
		c.Logger.Info("joined", "ranks", g.size, "hosts", hosts,
			"transport", i.Transport, "network", i.Network, "reason", i.Reason)
	}
	if c.Rank == 0 {
		mesh.WarnOfFallbacks()
	}
	if c.Rank == 0 && c.Hint != nil {
		g.logHintOutcome()
	}
	if hosts > 1 && len(mesh.Token()) == 0 && !c.launch.HasCredentials() {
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

// logHintOutcome logs whether the placement satisfies the hint, since schedulers can silently
// ignore it.
func (g *Group) logHintOutcome() {
	o, err := g.cfg.Hint.Outcome(g.mesh.Locations)
	switch {
	case err != nil:
		g.cfg.Logger.Warn("cannot determine whether the placement satisfies the hint", "cause", err)
	case o.Actual == o.Preferred && o.Violated == "":
		g.cfg.Logger.Info("placement: " + o.String())
	default:
		g.cfg.Logger.Warn("placement: " + o.String())
	}
}
