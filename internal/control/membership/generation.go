package membership

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A Generation is a node's handle on one record that includes it.
type Generation struct {
	Record
	Self     int // this member's rank
	node     *Node
	revision int64 // of the record

	unreachable []int // the ranks that Locate has decided to drop
}

// Next waits for the next generation that includes this member. vote is nil in the first call. In later
// calls, its ranks refer to the generation that the previous call has returned. The vote remains in the store
// after an error. After a deadline, the error names the ranks that Next was waiting for.
func (n *Node) Next(ctx context.Context, vote *Vote) (*Generation, error) {
	if vote != nil {
		n.update(func() {
			n.m.vote(vote)
			n.voteInRecoveringParents()
		})
	}

	g, err := n.awaitGeneration(ctx)
	if err != nil {
		return nil, n.diagnose(ctx, err, hasVoted)
	}

	n.latest = g
	n.latestSince = n.sys.now()
	g.logEvictions()
	n.reportEvictions(g)
	return g, nil
}

// awaitGeneration waits until the machine advances, and reports at intervals why it has not.
func (n *Node) awaitGeneration(ctx context.Context) (*Generation, error) {
	var g *Generation
	advance := func() (bool, error) {
		ok, err := n.m.advance()
		if ok {
			g = &Generation{
				Record:   n.m.current,
				Self:     n.m.rank(),
				node:     n,
				revision: n.m.public.record.revision,
			}
			n.peers = newPeerView(&g.Record, g.Self)
			n.history = nil
			n.family.detector.prune()
			return true, nil
		}
		if !n.m.joined() && err == nil {
			err = n.refusal
		}
		return false, err
	}

	progress := progressReporter{n: n, start: n.sys.now()}
	interval := 2*time.Second + time.Duration(n.m.self.WorldSize)*10*time.Millisecond // exceeds a normal start-up
	for {
		untilReport, cancel := n.sys.withTimeout(ctx, interval)
		err := n.wait(untilReport, advance)
		reportDue := errors.Is(err, context.DeadlineExceeded) && untilReport.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil {
			return g, nil
		}
		if !reportDue {
			return nil, err
		}

		if err := progress.report(); err != nil {
			return nil, err
		}
	}
}

func hasVoted(p *presence) bool { return p.voted }

// AllGather exchanges the same number of values per member through the store, and returns them in rank
// order. A value that several members contribute is sent and held only once. AllGather returns ErrAborted on
// all members or on none.
func (g *Generation) AllGather(ctx context.Context, own ...string) ([]string, error) {
	n := g.node
	var round int
	n.update(func() {
		n.m.gather(own)
		round = n.m.request.gatherRound
	})

	var values []string
	err := n.wait(ctx, func() (done bool, err error) {
		values, err = n.m.gatherResult()
		return values != nil, err
	})

	arrived := func(p *presence) bool { return p.gatherRound >= round }
	return values, n.diagnose(ctx, err, arrived)
}

// Confirm is the last step in connecting a generation, and returns nil on all members or on none. Without it,
// Shrink could return the new group on rank 0 while connecting fails on rank 1. Rank 1 would then vote for
// another generation, and wait for a vote that rank 0 has no reason to cast.
func (g *Generation) Confirm(ctx context.Context) error {
	_, err := g.AllGather(ctx, confirmation)
	return err
}

// Agree returns the bitwise AND of the flags of all members that have not failed, left or voted.
func (g *Generation) Agree(ctx context.Context, flags uint64) (uint64, error) {
	n := g.node
	var isCurrent bool
	var round int
	n.update(func() {
		isCurrent = n.m.current.ID == g.ID
		if isCurrent {
			n.m.agree(flags)
			round = n.m.request.agreeRound
		}
	})
	if !isCurrent {
		// The node has moved on, and the flags must not count in another generation.
		if g.State().Evicted {
			return 0, ErrEvicted
		}
		return 0, ErrSkipped
	}

	var result uint64
	err := n.wait(ctx, func() (done bool, err error) {
		result, done, err = n.m.agreeResult()
		return done, err
	})

	arrived := func(p *presence) bool { return p.voted || p.agreeRound >= round }
	return result, n.diagnose(ctx, err, arrived)
}

// Abort publishes a in the background, unless the generation has already been aborted.
func (g *Generation) Abort(a Abort) {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.m.current.ID == g.ID && n.m.failure == nil {
		n.m.failure = &a
		n.wakeAll()
	}
}

// AnnounceClosing publishes in the background that this member is going to leave after the given number
// of collectives. Agree and Next no longer wait for it, but the end of its lease is still a failure.
func (g *Generation) AnnounceClosing(collectives uint64) {
	n := g.node
	n.update(func() {
		if n.m.current.ID == g.ID {
			n.m.announceClosing(collectives)
		}
	})
}

// A Topic is a public key that holds the latest notice of one kind.
type Topic int

// The topics.
const (
	Query        Topic = iota // asks all members for a Reply
	Warning                   // for all members to log
	Fallback                  // a transport does not connect all members
	Inspection                // see Inspect
	FirstToClose              // the History of the first member that closed
	Exclusion                 // see announceExclusion
	Recovery                  // see announceLater
	numTopics
)

// A Notice is the value of a Topic. Its Revision is 0 if there is none.
type Notice struct {
	Text     string
	Revision int64
}

// State is what a member knows about its generation.
type State struct {
	Abort             *Abort
	Replaced, Evicted bool  // Replaced: there is a newer record; Evicted: this member has been left out
	Joining           bool  // a vote to grow would admit a rank
	Suspects          []int // ranks that have no lease, but have not been found to have failed
	Departures        []Departure
	Findings          []Finding
	Signals           []Signal // in order of arrival
	Relayed           *Relayed // the first to arrive, or nil
	Notices           [numTopics]Notice
	// StoreErr is set while the store is failing, so that leases say nothing about the peers. Lost is also set
	// if the failure is final, and membership changes are no longer possible.
	StoreErr, Lost error
	// Changed is closed when this State may be out of date.
	Changed <-chan struct{}
}

// State returns the latest known state without blocking.
func (g *Generation) State() State {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()

	s := State{
		StoreErr: n.storeErr(),
		Lost:     n.lost(),
		Evicted:  n.m.isBanned(),
		Changed:  n.changed,
	}
	v := &n.m.public
	if v.record.value.ID != g.ID {
		// The other keys describe another generation.
		s.Replaced = true
		s.Evicted = s.Evicted || n.m.evicted()
		return s
	}

	if v.abort.exists() {
		abort := v.abort.value // a copy, because the view changes once the lock is released
		s.Abort = &abort
	}
	s.Joining = v.summary.value.joining
	s.Suspects = v.summary.value.suspects
	s.Notices = v.notices
	s.Departures = v.summary.value.departures
	if v.hostLeft.exists() {
		// Other callers share the slice, so Clip makes append copy it.
		s.Departures = append(slices.Clip(s.Departures), v.hostLeft.value)
	}
	s.Departures = append(slices.Clip(s.Departures), n.peers.left...)
	s.Signals = n.peers.signals
	s.Relayed = n.peers.relayed
	s.Findings = n.findings(&s)
	return s
}

// States yields the latest state, and again whenever it may have changed, until ctx is done.
func (g *Generation) States(ctx context.Context) iter.Seq[State] {
	return func(yield func(State) bool) {
		for ctx.Err() == nil {
			s := g.State()
			if !yield(s) {
				return
			}
			g.node.sys.wait(ctx, s.Changed, time.Time{})
		}
	}
}

// Store returns the store that holds the record.
func (g *Generation) Store() *rdzv.Handle { return g.node.store }

// Post makes text the notice of topic, provided that last is still the current one. If another member has
// replaced last first, or g has been replaced, Post does nothing and reports false.
func (g *Generation) Post(ctx context.Context, topic Topic, last Notice, text string) (posted bool, err error) {
	key := topicKeys[topic]
	put := rendezvous.Put(key, []byte(text), 0)
	return g.execute(ctx, write(put).when(key, last.Revision))
}

// execute runs tx unless g has been replaced, and reports whether its conditions have held.
func (g *Generation) execute(ctx context.Context, tx *txn) (ok bool, err error) {
	tx.when(recordKey, g.revision)
	return g.node.execute(ctx, g.node.lineage, tx)
}
