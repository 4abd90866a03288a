package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/transport"
)

// Join forms the first generation of a lineage, or enters a running one; see [membership.Join]. It
// completes store with the terms and the beacon that follow from cfg.
func Join(ctx context.Context, store membership.Config, limit membership.Limit, cfg Config) (*Connections, error) {
	store.Terms = membership.Terms{Settings: cfg.terms(), MinSize: cfg.MinSize}
	store.OpenBeacon = func(ctx context.Context, opened *rdzv.Handle, handle membership.Handler) membership.Beacon {
		return openBeacon(ctx, &cfg, opened, store.Launch.Rank, handle)
	}

	cfg.history = new(linkHistory)
	b := &builder{cfg: cfg, launch: &store.Launch}
	node, err := membership.Join(ctx, store, limit, b)
	if err != nil {
		return nil, err
	}
	b.conns.node = node
	return b.conns, nil
}

// A builder connects the generations that package membership forms. It implements [membership.DataPlane].
type builder struct {
	cfg    Config
	launch *launcher.Launch // set on a joining rank
	base   *Connections     // the group that is being replaced; nil on a joining rank
	conns  *Connections     // the result
}

// Connect implements [membership.DataPlane].
func (b *builder) Connect(ctx context.Context, gen *membership.Generation) error {
	cs := b.newConnections(gen)
	err := cs.establish(ctx, nil)
	if err == nil {
		b.conns = cs
		return nil
	}
	if !gen.First {
		_ = cs.Close(ctx, nil) // err is more informative
		return err
	}

	// This is the first generation. If the addresses have been exchanged, Join may already have succeeded on other
	// ranks, and they may have begun their first calls. If the error is a lost peer, or a mismatch in those calls,
	// let Join succeed here too, with an aborted group. The first operation then reports the error, and all ranks
	// can call Shrink.
	exchanged := cs.members != nil
	peerLost := errors.Is(err, transport.ErrPeerLost)
	if exchanged && (peerLost || errors.Is(err, errs.ErrMismatch)) {
		cs.Disconnect()
		b.conns = cs
		return nil
	}

	// If a peer disappeared before the exchange, Join has not returned on any rank yet. The peer may have crashed
	// before the generation was formed. With an InterruptedError, Join waits for it to be restarted.
	interrupted := !exchanged && (peerLost || errors.Is(err, errs.ErrPeerLeft))
	err = errors.Join(err, cs.Close(ctx, nil))
	if interrupted {
		return &membership.InterruptedError{Cause: err}
	}
	return err
}

func (b *builder) newConnections(gen *membership.Generation) *Connections {
	if b.base == nil {
		cfg := b.cfg
		if !gen.First { // a late process: its order is for other ranks, and the members drop theirs too (see inherit)
			cfg.RingOrder = nil
		}
		return newConnections(gen, cfg)
	}

	cs := newConnections(gen, b.base.inherit(gen))
	cs.previousTransport = b.base.links.messages
	hasNewMembers := len(gen.Without(&b.base.Generation.Record)) > 0
	if !hasNewMembers { // new members would not know the excluded transports, and would select differently
		cs.links.excluded = b.base.links.excluded
	}
	return cs
}

// inherit returns the configuration for gen. A ring order is kept unless gen has additional members.
func (cs *Connections) inherit(gen *membership.Generation) Config {
	cfg := cs.cfg
	cfg.Profile = cs.Profile
	cfg.RingOrder = cs.Generation.Translate(cfg.RingOrder, &gen.Record)
	if len(cfg.RingOrder) != len(gen.Members) {
		cfg.RingOrder = nil
	}
	return cfg
}

// begin starts a call that uses cs.node. The context is also canceled by Close.
func (cs *Connections) begin(ctx context.Context) (_ context.Context, end func(), err error) {
	if cs.closing.Err() != nil {
		return nil, nil, errs.ErrClosed
	}
	if !cs.mu.TryLock() {
		return nil, nil, errs.Invalidf("another call of Recover, Shrink, Grow, Agree, Split or Sub is in progress on this group")
	}
	if cs.node == nil {
		cs.mu.Unlock()
		return nil, nil, errs.Invalidf("Shrink or Grow has replaced this group; use the group it returned")
	}

	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(cs.closing, func() { cancel(errs.ErrClosed) })
	end = func() {
		stop()
		cancel(nil)
		cs.mu.Unlock()
	}
	return ctx, end, nil
}

// A Subgroup describes the result of [Connections.Split]. It is the same on all members.
type Subgroup struct {
	Key   string // unique among all subgroups that the parent ever has
	Ranks []int  // in the parent, including this one
	// Name and Number are the fields of health.Config.
	Name   string
	Number int
}

// Split forms a new lineage for s.
func (cs *Connections) Split(ctx context.Context, s Subgroup) (*Connections, error) {
	ctx, end, err := cs.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	ctx, cancel := cs.Health.Bind(ctx)
	defer cancel()
	if err := cs.Generation.State().Lost; err != nil {
		return nil, err
	}

	key := fmt.Sprintf("%x.%s", cs.Generation.ID, s.Key)
	node := cs.node.Child(key, slices.Index(s.Ranks, cs.rank()), len(s.Ranks))
	gen, err := node.Next(ctx, nil)
	if err != nil {
		return nil, errors.Join(err, node.Close())
	}

	cfg := cs.inherit(gen)
	cfg.Name = s.Name
	cfg.Number = s.Number
	child := newConnections(gen, cfg)
	child.node = node
	child.links.excluded = cs.links.excluded
	if err := child.establish(ctx, cs); err != nil {
		return nil, errors.Join(cs.subgroupError(s, err), child.Close(ctx, nil))
	}
	node.Use(gen)
	return child, nil
}

// subgroupError returns the error for a subgroup that could not connect. The caller never sees that group, so the
// error gives the responsible process the rank that it has in cs.
func (cs *Connections) subgroupError(s Subgroup, err error) error {
	if cause, ok := errors.AsType[*errs.RankError](err); ok {
		for _, rank := range s.Ranks {
			if cs.Health.LaunchRank(rank) == cause.LaunchRank {
				attempt := &membership.AttemptError{Group: "subgroup", Cause: cause.Err}
				return cs.Health.Identify(&errs.RankError{Rank: rank, Err: attempt})
			}
		}
	}
	return &membership.AttemptError{Group: "subgroup", Cause: err}
}

// Agree implements allreduce.Group.Agree.
func (cs *Connections) Agree(ctx context.Context, flags uint64, limit membership.Limit) (uint64, error) {
	ctx, end, err := cs.begin(ctx)
	if err != nil {
		return 0, err
	}
	defer end()

	start := newCallStart(ctx)
	ctx, stopWatching := cs.Health.UntilExclusion(ctx)
	defer stopWatching()

	flags, err = cs.awaitAgreement(ctx, flags, limit)
	if exclusion, ok := errors.AsType[*errs.RankError](context.Cause(ctx)); ok && errors.Is(err, context.Canceled) {
		return 0, exclusion
	}
	if errors.Is(err, membership.ErrSkipped) {
		err = fmt.Errorf("%w: %w", errs.ErrMismatch, err)
	}
	return flags, cs.nameMissing(err, "Agree", cs.Generation, start)
}

// awaitAgreement runs the agreement, with limit applied to each attempt. If an attempt times out only because
// some ranks of a healthy group have not called Agree yet, it logs a warning and tries again, until ctx is done
// or Config.OpTimeout has passed.
func (cs *Connections) awaitAgreement(ctx context.Context, flags uint64, limit membership.Limit) (uint64, error) {
	start := time.Now()
	idle := record.IsIdle(ctx)
	for {
		limited, cancel := limit(ctx)
		agreed, err := cs.Generation.Agree(limited, flags)
		cancel()

		waited := time.Since(start)
		expired := ctx.Err() != nil || (!idle && cs.cfg.OpTimeout > 0 && waited >= cs.cfg.OpTimeout)
		late, ok := errors.AsType[*rdzv.MissingError](err)
		if !ok || late.WorldSize != len(cs.Generation.Members) || expired || cs.Health.Err() != nil {
			return agreed, err
		}
		if !idle && len(late.Missing) > 0 { // the last one may just have arrived
			ranks := cs.Health.Phrase(late.Missing)
			cs.Health.Logger().Warn(fmt.Sprintf("agree has been waiting for %s for %v", ranks, waited.Round(time.Second)))
		}
	}
}

// Change implements Shrink and Grow and, with patience, Recover. It submits this rank's vote for the next generation, and
// connects that generation once it has formed. After an error, Change may be called again. An error also aborts cs,
// unless it is membership.ErrStoreLost.
func (cs *Connections) Change(ctx context.Context, vote membership.Vote, patience *membership.Patience) (*Connections, error) {
	ctx, end, err := cs.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	defer cs.Health.Refresh()

	vote.Collectives = cs.Health.Ops.Begun()
	if !vote.Grow {
		vote.SuspectLink = cs.untestedSuspect()
		vote.TestLinks = cs.hasUntestedTimeout()
	}
	start := newCallStart(ctx)
	b := &builder{base: cs}

	if err := cs.node.Change(ctx, vote, b, patience); err != nil {
		call := "Shrink"
		switch {
		case vote.Grow:
			call = "Grow"
		case patience != nil:
			call = "Recover"
		}
		err = cs.nameMissing(err, call, cs.node.Latest(), start)
		if mismatch, ok := errors.AsType[*membership.Mismatch](err); ok {
			err = cs.Health.ExplainMismatch(mismatch)
		}
		if !errors.Is(err, membership.ErrStoreLost) {
			cs.Health.Publish(cs.Health.Attribute(err)) // the others must not wait for this rank in an operation
		}
		return nil, err
	}

	b.conns.node = cs.node
	cs.node = nil
	return b.conns, nil
}

// A callStart describes the beginning of Agree or Change.
type callStart struct {
	time   time.Time
	inTime bool // the caller's context was not done yet
}

func newCallStart(ctx context.Context) callStart {
	return callStart{time: time.Now(), inTime: ctx.Err() == nil}
}

// nameMissing handles a timeout of Agree or Change, which was waiting for the ranks of gen. It returns an
// error that lists the ranks of cs that have not made the call, and names the straggler. The text includes the
// name of the call, because the error may also reach ranks that are in other calls. If the caller's context had
// already ended when the call began, it names this rank. Other errors are returned unchanged.
func (cs *Connections) nameMissing(err error, call string, gen *membership.Generation, start callStart) error {
	missing, ok := errors.AsType[*rdzv.MissingError](err)
	if !ok {
		return err
	}
	if !start.inTime {
		return cs.Health.Blame(cs.rank(), missing.Err)
	}

	cause := missing.Err
	if !errors.Is(cause, errs.ErrTimeout) { // the caller's deadline has expired, and not Config.JoinTimeout
		cause = fmt.Errorf("%w: %w", errs.ErrTimeout, cause)
	}

	// The missing ranks were read after the wait had ended. Another rank may have excluded the straggler by then.
	var ranks []int
	if missing.WorldSize == len(gen.Members) {
		ranks = gen.Translate(missing.Missing, &cs.Generation.Record)
	}
	if len(ranks) == 0 {
		return cs.Health.Blame(-1, fmt.Errorf("%w: no member of the group is missing any longer; call %s again", cause, call))
	}

	if gen != cs.Generation {
		cause = fmt.Errorf("%w: the new group was not connected by %s", cause, cs.Health.Phrase(ranks))
		return cs.Health.Unconnected(ranks[0], cause)
	}

	cause = fmt.Errorf("%w: %s was not called by %s", cause, call, cs.Health.Phrase(ranks))
	return cs.Health.Missed(strings.ToLower(call), ranks, time.Since(start.time), cause)
}
