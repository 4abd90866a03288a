package membership

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// A Generation is a node's handle on one record that includes it.
type Generation struct {
	Record
	Self     int // this member's rank
	node     *Node
	revision int64 // of the record
}

// Next waits for the next generation that includes this member. vote refers to the previous result, and
// is nil in the first call. If ctx is done first, Next withdraws the vote and names the missing ranks.
func (n *Node) Next(ctx context.Context, vote *Vote) (*Generation, error) {
	if vote != nil {
		n.update(func() { n.m.vote(vote) })
	}
	var g *Generation
	advance := func() (bool, error) {
		ok, err := n.m.advance()
		if ok {
			g = &Generation{Record: n.m.current, Self: n.m.rank(), node: n, revision: n.m.public.record.revision}
		}
		return ok, err
	}
	progress := progressReporter{n: n, start: time.Now()}
	interval := 2*time.Second + time.Duration(n.m.self.WorldSize)*10*time.Millisecond // exceeds a normal start-up
	for {
		untilReport, cancel := context.WithTimeout(ctx, interval)
		err := n.wait(untilReport, advance)
		if err != nil && untilReport.Err() != nil && ctx.Err() == nil {
			err = progress.report()
		}
		cancel()
		if g != nil {
			return g, nil
		}
		if err != nil {
			err = n.diagnose(ctx, err, hasVoted)
			if vote != nil {
				n.update(func() { n.m.vote(nil) })
			}
			return nil, err
		}
	}
}

func hasVoted(p *presence) bool { return p.voted }

// AllGather exchanges one value per member through the store. It returns ErrAborted on all members
// or on none.
func (g *Generation) AllGather(ctx context.Context, value string) (values []string, err error) {
	n, round := g.node, 0
	n.update(func() {
		n.m.gather(value)
		round = n.m.request.gatherRound
	})
	err = n.wait(ctx, func() (_ bool, err error) {
		values, err = n.m.gatherResult()
		return values != nil, err
	})
	return values, n.diagnose(ctx, err, func(p *presence) bool { return p.gatherRound >= round })
}

// Agree returns the bitwise AND of the flags of all members that have not failed, left or voted.
func (g *Generation) Agree(ctx context.Context, flags uint64) (result uint64, err error) {
	n, round := g.node, 0
	n.update(func() {
		if n.m.current.ID == g.ID {
			n.m.agree(flags)
			round = n.m.request.agreeRound
		}
	})
	if round == 0 {
		if g.State().Evicted {
			return 0, ErrEvicted
		}
		return 0, ErrSkipped
	}
	err = n.wait(ctx, func() (done bool, err error) {
		result, done, err = n.m.agreeResult()
		return done, err
	})
	return result, n.diagnose(ctx, err, func(p *presence) bool { return p.voted || p.agreeRound >= round })
}

// Abort publishes a in the background, unless the generation has already been aborted.
func (g *Generation) Abort(a Abort) {
	g.node.update(func() {
		if m := &g.node.m; m.current.ID == g.ID && m.failure == nil {
			m.failure = &a
		}
	})
}

// HasLeft asks the store whether rank has left. State reports the same with a delay.
func (g *Generation) HasLeft(ctx context.Context, rank int) (bool, error) {
	kv, err := g.node.store.Get(ctx, g.node.prefix+leftPrefix+g.Members[rank].ID)
	return kv.Revision != 0, err
}

// A Topic is a public key that holds the latest notice of one kind.
type Topic int

// The topics.
const (
	Query      Topic = iota // asks all members for a Reply
	Warning                 // for all members to log
	Fallback                // a transport does not connect all members
	Inspection              // see Inspect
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
	Replaced, Evicted bool // the record has changed, and no longer includes this member
	Joining           bool // a vote to grow would admit a rank
	Departures        []Departure
	Notices           [numTopics]Notice
	// StoreErr is set while the store cannot detect failures. Lost is also set if that rules out
	// membership changes.
	StoreErr, Lost error
	// Changed is closed when this State may be out of date.
	Changed <-chan struct{}
}

// State returns the latest known state without blocking.
func (g *Generation) State() State {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()
	s, v := State{StoreErr: cmp.Or(n.err, n.unreachable), Lost: n.lost(), Changed: n.changed}, &n.m.public
	if v.record.value.ID != g.ID {
		s.Replaced, s.Evicted = true, n.m.evicted()
		return s
	}
	if v.abort.exists() {
		abort := v.abort.value
		s.Abort = &abort
	}
	s.Joining, s.Departures, s.Notices = v.summary.value.joining, v.summary.value.departures, v.notices
	if v.hostLeft.exists() {
		s.Departures = append(slices.Clip(s.Departures), v.hostLeft.value)
	}
	return s
}

// Store returns the store that holds the record.
func (g *Generation) Store() *rendezvous.Handle { return g.node.store }

// Post replaces the notice last, unless another member has already done so.
func (g *Generation) Post(ctx context.Context, topic Topic, last Notice, text string) error {
	key := topicKeys[topic]
	return g.write(ctx, write(rendezvous.Put(key, []byte(text), 0)).when(key, last.Revision))
}

// Reply answers a notice of the topic Query.
func (g *Generation) Reply(ctx context.Context, query Notice, status string) error {
	return g.write(ctx, write(rendezvous.Put(replyPrefix+strconv.Itoa(g.Self), encode(&reply{g.Self, uint64(query.Revision), status}), 0)))
}

func (g *Generation) write(ctx context.Context, t *txn) error {
	_, err := g.node.execute(ctx, g.node.prefix, t.when(recordKey, g.revision))
	return err
}

// Ask posts a query and returns the replies that arrive before ctx is done, by rank. Concurrent queries
// share their replies.
func (g *Generation) Ask(ctx context.Context, text string) map[int]string {
	replies, last := map[int]string{}, g.State().Notices[Query]
	if g.Post(ctx, Query, last, text) != nil {
		return replies
	}
	for u := range g.node.store.Watch(ctx, g.node.prefix+replyPrefix) {
		for _, kv := range u.Put {
			if r := (reply{}); decode(kv.Value, &r) == nil && r.query > uint64(last.Revision) {
				replies[r.rank] = r.status
			}
		}
		if len(replies) == len(g.Members) {
			break
		}
	}
	return replies
}
