package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Join forms the first generation of a lineage, or enters a running one through its members' Grow.
func Join(ctx context.Context, store membership.Config, cfg Config) (*Mesh, error) {
	var earlier error
	for {
		node, err := membership.Open(ctx, store)
		retry := false
		if err == nil {
			var m *Mesh
			if m, retry, err = enter(ctx, node, cfg); err == nil {
				return m, nil
			}
			_ = node.Close() // err is more informative
		}
		if errors.Is(err, rendezvous.ErrLost) { // it belonged to an earlier group, or its rank is being restarted
			retry = store.Store == nil
		}
		if !retry || ctx.Err() != nil {
			return nil, errors.Join(err, earlier)
		}
		if earlier == nil {
			cfg.Logger.Info("rendezvous was interrupted; starting over", "rank", store.Launch.Rank, "cause", err)
		}
		earlier = err
		sleep.For(ctx, 10*time.Millisecond)
	}
}

// enter is one attempt of Join. The first generation never silently has fewer ranks than requested.
func enter(ctx context.Context, node *membership.Node, cfg Config) (_ *Mesh, retry bool, err error) {
	gen, err := node.Next(ctx, nil)
	if err != nil {
		return nil, false, err
	}
	if gen.Generation > 1 {
		r := recovery{node: node, cfg: cfg, gen: gen}
		m, err := r.run(ctx)
		// A rank that cannot connect would stall the group again in every Grow.
		unreachable := r.failures >= minLinkFailures && len(r.badLinks[gen.Members[gen.Self].ID]) > 0
		return m, errors.Is(err, membership.ErrEvicted) && !unreachable, err
	}
	m := newMesh(gen, cfg)
	err = m.establish(ctx, nil)
	if m.keepDespite(err) {
		m.node = node
		return m, false, nil
	}
	// The record may include the request of a process that had already crashed and will be restarted.
	retry = m.members == nil && (errors.Is(err, transport.ErrPeerLost) || errors.Is(err, errs.ErrPeerLeft))
	return nil, retry || errors.Is(err, membership.ErrEvicted), errors.Join(err, m.Close(nil))
}

// keepDespite reports whether to return a first generation whose bootstrap ended with err. After the
// exchange of addresses, other ranks may have finished. A lost peer, or a mismatch in their first
// calls, then counts as a failure just after bootstrap: the first operation reports it, and all ranks
// can Shrink.
func (m *Mesh) keepDespite(err error) bool {
	if err != nil {
		m.Disconnect()
	}
	return err == nil || m.members != nil && (errors.Is(err, transport.ErrPeerLost) || errors.Is(err, errs.ErrMismatch))
}

// begin starts a call that uses m.node. The context is also canceled by Close.
func (m *Mesh) begin(ctx context.Context) (_ context.Context, end func(), err error) {
	if m.closing.Err() != nil {
		return nil, nil, errs.ErrClosed
	}
	if !m.mu.TryLock() {
		return nil, nil, errs.Invalidf("another call of Shrink, Grow, Agree, Split or Sub is in progress on this group")
	}
	if m.node == nil {
		m.mu.Unlock()
		return nil, nil, errs.Invalidf("Shrink or Grow has replaced this group; use the group it returned")
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(m.closing, func() { cancel(errs.ErrClosed) })
	return ctx, func() { stop(); cancel(nil); m.mu.Unlock() }, nil
}

// Split forms a new lineage of the given ranks, which include this one. name must be unique among the
// subgroups of m.
func (m *Mesh) Split(ctx context.Context, name string, ranks []int) (*Mesh, error) {
	ctx, end, err := m.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	ctx, cancel := m.Health.Bind(ctx)
	defer cancel()
	if err := m.Generation.State().Lost; err != nil {
		return nil, err
	}
	node := m.node.Child(fmt.Sprintf("%x.%s", m.Generation.ID, name), slices.Index(ranks, m.rank()), len(ranks))
	gen, err := node.Next(ctx, nil)
	if err != nil {
		return nil, errors.Join(err, node.Close())
	}
	child := newMesh(gen, m.inherit(gen))
	child.node, child.cfg.MinSize, child.links.excluded = node, 0, m.links.excluded
	if err := child.establish(ctx, m); err != nil {
		return nil, errors.Join(&attemptError{"subgroup", err}, child.Close(nil))
	}
	return child, nil
}

// inherit returns the configuration for gen. A ring order is kept unless gen has additional members.
func (m *Mesh) inherit(gen *membership.Generation) Config {
	cfg := m.cfg
	cfg.Profile, cfg.RingOrder = m.Profile, translate(cfg.RingOrder, m.Generation, gen)
	if len(cfg.RingOrder) != len(gen.Members) {
		cfg.RingOrder = nil
	}
	return cfg
}

// translate converts ranks between generations, omitting those that are not in both.
func translate(ranks []int, from, to *membership.Generation) (result []int) {
	for _, rank := range ranks {
		if r := to.Rank(from.Members[rank].ID); r >= 0 {
			result = append(result, r)
		}
	}
	return result
}

// Agree implements allreduce.Group.Agree.
func (m *Mesh) Agree(ctx context.Context, flags uint64) (uint64, error) {
	ctx, end, err := m.begin(ctx)
	if err != nil {
		return 0, err
	}
	defer end()
	if flags, err = m.Generation.Agree(ctx, flags); errors.Is(err, membership.ErrSkipped) {
		err = fmt.Errorf("%w: %w", errs.ErrMismatch, err)
	}
	return flags, m.nameMissing(err, m.Generation)
}

// nameMissing turns a timeout of a wait in gen into an error about a rank of m.
func (m *Mesh) nameMissing(err error, gen *membership.Generation) error {
	if e := (*rendezvous.MissingError)(nil); errors.As(err, &e) && e.WorldSize == len(gen.Members) {
		if ranks := translate(e.Missing, gen, m.Generation); len(ranks) > 0 {
			return m.Health.Blame(ranks[0], fmt.Errorf("%w: not called by %s; to continue without a stuck rank, pass it to Shrink",
				e.Err, ranklist.Phrase(ranks)))
		}
	}
	return err
}

// Change votes for a successor of m and connects it. Unless the store is lost, an error aborts m, and
// Change may be called again.
func (m *Mesh) Change(ctx context.Context, vote membership.Vote) (next *Mesh, err error) {
	ctx, end, err := m.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	vote.Exclude, vote.Collectives = translate(vote.Exclude, m.Generation, m.latest), m.Health.Progress.Begun()
	r := recovery{node: m.node, cfg: m.cfg, base: m, gen: m.latest}
	if err = r.vote(ctx, vote); err == nil {
		next, err = r.run(ctx)
	}
	m.latest, err = r.gen, m.nameMissing(err, r.gen)
	if err == nil {
		m.node = nil
	} else if !errors.Is(err, membership.ErrStoreLost) {
		m.Health.Publish(m.Health.Attribute(err)) // the others must not wait for this rank in an operation
	}
	m.Health.Refresh()
	return next, err
}

// A recovery follows a lineage until a generation connects.
type recovery struct {
	node *membership.Node
	cfg  Config
	base *Mesh // the group that is being replaced; nil on a joining rank
	gen  *membership.Generation

	failingSince time.Time                  // start of the first failed attempt with the current size
	failures     int                        // number of such attempts
	badLinks     map[string]map[string]bool // by the member IDs of both ends
}

func (r *recovery) vote(ctx context.Context, vote membership.Vote) error {
	gen, err := r.node.Next(ctx, &vote)
	if err == nil {
		if len(gen.Members) != len(r.gen.Members) {
			r.failures = 0
		}
		// With a slow store, this rank may have voted before it saw the abort.
		if link := gen.SuspectLink; len(link) == 2 && slices.Min(link) >= 0 && slices.Max(link) < len(gen.Members) {
			r.noteBadLink(gen.Members[link[0]].ID, gen.Members[link[1]].ID)
		}
		r.gen = gen
	}
	return err
}

// run connects r.gen, and votes again whenever that fails because of another member.
func (r *recovery) run(ctx context.Context) (*Mesh, error) {
	for {
		if size := len(r.gen.Members); size < r.cfg.MinSize && r.base != nil {
			return nil, fmt.Errorf("%w: %d remain, but MinSize (RINGO_MIN_SIZE) is %d", errs.ErrTooFewRanks, size, r.cfg.MinSize)
		}
		if r.failures == 0 {
			r.failingSince = time.Now()
		}
		m := r.newMesh()
		err := m.establish(ctx, nil)
		if err == nil {
			m.node = r.node
			return m, nil
		}
		_ = m.Close(nil) // err is more informative
		abort := r.gen.State().Abort
		if ctx.Err() != nil || r.isOwnFault(err, abort) {
			return nil, &attemptError{fmt.Sprint("generation ", r.gen.Generation), err}
		}
		r.failures++
		vote := membership.Vote{Exclude: r.resolveLinkFailure(abort)}
		if r.gen.Self == 0 || abort != nil && abort.Rank == 0 && r.gen.Self == 1 {
			r.cfg.Logger.Warn("the new group failed to connect; forming another", "cause", err, "excluding", vote.Exclude)
		}
		if vote.Exclude == nil {
			sleep.For(ctx, min(time.Duration(r.failures-1)*r.cfg.PeerTimeout/50, time.Second))
		}
		if voteErr := r.vote(ctx, vote); voteErr != nil {
			return nil, fmt.Errorf("%w (after: %s)", voteErr, err.Error())
		}
	}
}

// An attemptError is the failure of a generation that the caller never sees. It matches the sentinel
// errors of its cause but hides its RankError, whose rank the caller would misinterpret.
type attemptError struct {
	group string
	cause error
}

func (e *attemptError) Error() string {
	return fmt.Sprintf("connect %s: %v", e.group, e.cause)
}
func (e *attemptError) Is(target error) bool { return errors.Is(e.cause, target) }

func (r *recovery) newMesh() *Mesh {
	if r.base == nil {
		r.cfg.RingOrder = nil
		return newMesh(r.gen, r.cfg)
	}
	m := newMesh(r.gen, r.base.inherit(r.gen))
	m.previousTransport = r.base.links.messages
	if !r.hasNewMembers() { // which would not know the exclusions
		m.links.excluded = r.base.links.excluded
	}
	return m
}

func (r *recovery) hasNewMembers() bool { return len(r.gen.Without(&r.base.Generation.Record)) > 0 }

// isOwnFault reports whether another attempt with this rank would fail in the same way. If the settings
// differ, the joining ranks yield.
func (r *recovery) isOwnFault(err error, a *membership.Abort) bool {
	if errors.Is(err, errs.ErrConfigMismatch) {
		return r.base == nil || !r.hasNewMembers()
	}
	return a != nil && a.Rank == r.gen.Self && a.Reporter == r.gen.Self
}

// minLinkFailures is the number of failed attempts that rules out a crash as the cause of a broken link.
const minLinkFailures = 2

// resolveLinkFailure returns the rank to evict if live members have been unable to connect for a peer
// timeout. It prefers a joining rank, which holds no state yet, and then the end with more failed links.
// It spares the host of an embedded store.
func (r *recovery) resolveLinkFailure(a *membership.Abort) []int {
	members := r.gen.Members
	if a == nil || a.Kind != membership.LinkFailure || min(a.Rank, a.Reporter) < 0 || max(a.Rank, a.Reporter) >= len(members) {
		return nil
	}
	peer, reporter := &members[a.Rank], &members[a.Reporter]
	r.noteBadLink(peer.ID, reporter.ID)
	switch {
	case a.Reporter != r.gen.Self || r.failures < minLinkFailures || time.Since(r.failingSince) < r.cfg.PeerTimeout:
		return nil // only the reporter decides, so that the votes cannot exclude both ends
	case r.base == nil:
		return []int{a.Reporter}
	case r.base.Generation.Rank(peer.ID) < 0:
		return []int{a.Rank}
	case peer.HostsStore || !reporter.HostsStore && len(r.badLinks[reporter.ID]) > len(r.badLinks[peer.ID]):
		return []int{a.Reporter}
	}
	return []int{a.Rank}
}

func (r *recovery) noteBadLink(a, b string) {
	if r.badLinks == nil {
		r.badLinks = map[string]map[string]bool{}
	}
	for from, to := range map[string]string{a: b, b: a} {
		if r.badLinks[from] == nil {
			r.badLinks[from] = map[string]bool{}
		}
		r.badLinks[from][to] = true
	}
}
