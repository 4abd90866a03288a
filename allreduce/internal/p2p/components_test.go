package p2p

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

func TestMatcherAgreesWithLinearSearch(t *testing.T) {
	const sources, tags = 3, 20
	r := testenv.Rand(t)
	orAny := func(n int) int {
		if r.IntN(8) == 0 {
			return Any
		}
		return r.IntN(n)
	}
	accepts := func(receive, message *op) bool {
		fromSource := receive.Peer == Any || receive.Peer == message.Peer
		return receive.Kind == Recv && message.Kind == stored && fromSource && receive.accepts(message.Tag)
	}

	m := matcher{bySource: make([]*inbox, sources)}
	var waiting []*op
	for id := range uint64(20_000) {
		o := &op{id: id}
		var got *op
		if r.IntN(2) == 0 {
			o.Message = Message{Kind: Recv, Peer: orAny(sources), Tag: orAny(tags)}
			got = m.findMessage(o.Peer, o.Tag)
		} else {
			o.Message = Message{Kind: stored, Peer: r.IntN(sources), Tag: r.IntN(tags)}
			got = m.inbox(o.Peer).findReceive(o.Tag)
		}

		i := slices.IndexFunc(waiting, func(other *op) bool { return accepts(o, other) || accepts(other, o) })
		require.Equal(t, i, slices.Index(waiting, got))
		if i < 0 {
			require.True(t, got == nil, "an op was found after its removal")
			m.add(o)
			waiting = append(waiting, o)
			i = r.IntN(10 * len(waiting)) // now and then, withdraw one
		}
		if i < len(waiting) {
			m.remove(waiting[i])
			waiting = slices.Delete(waiting, i, i+1)
		}
	}
}

func TestSearchPassesOverEachOpOnce(t *testing.T) {
	var q keyedQueue
	ops := make([]op, 100)
	for key := range ops {
		q.push(&ops[key], key)
	}
	require.Same(t, &ops[99], q.find(99))

	ops[0].key = 98 // misleads a search that starts over
	assert.True(t, q.find(98) == &ops[98])
}

func TestCreditWrapsAround(t *testing.T) {
	w := credit{base: 1000, credited: math.MaxUint32 - 99, charged: 200}
	assert.Equal(t, 700, w.available())
	assert.True(t, w.acceptsReport(200, 0))
	assert.False(t, w.acceptsReport(201, 0))
	assert.False(t, w.acceptsReport(w.credited-1, 0))
}

func TestCreditShrinksOnlyByReturnedCredit(t *testing.T) {
	const extra, returned = 4 << 20, 64 << 10
	shared := limits{extra: extra} // other peers have taken the rest
	receiver := credit{base: 1 << 20, shared: &shared, extraIn: extra, used: returned, matched: returned}
	receiver.resize()
	assert.Equal(t, extra-returned, receiver.extraIn)
	assert.Equal(t, returned, shared.spare)

	sender := credit{base: 1 << 20, extraOut: extra, charged: returned}
	assert.True(t, sender.acceptsReport(returned, receiver.extraIn))
	assert.False(t, sender.acceptsReport(returned, receiver.extraIn-extraUnit))
}

func TestPeerAsksForMessagesBehindUsedCredit(t *testing.T) {
	const size = 1 << 16
	m := matcher{bySource: make([]*inbox, 1)}
	receiver := peer{credit: credit{base: size, used: size}, inbox: m.inbox(0)}
	assert.False(t, receiver.needsStatus())

	m.add(&op{Message: Message{Kind: Recv, Peer: Any}})
	assert.True(t, receiver.needsStatus())
	assert.Equal(t, flagStarved, receiver.flags())

	for _, starved := range []bool{false, true} {
		sender := peer{credit: credit{base: size, charged: size}, starved: starved}
		_, announces := sender.planMessage(&op{ready: true})
		assert.Equal(t, starved, announces)
	}
}

func TestOpEndsWithItsLastHold(t *testing.T) {
	var ops opTable
	message, receive := ops.add(), ops.add()
	message.Kind = stored
	receive.Kind = Recv
	receive.source = message
	receive.holds++

	ops.release(receive)
	assert.Equal(t, 2, ops.live.len)
	ops.release(receive)
	assert.Zero(t, ops.live.len)
}

func TestOpsOutlastAnError(t *testing.T) {
	wakeups := 0
	ops := opTable{wake: func() { wakeups++ }}
	ops.setError(io.EOF)
	ops.setError(io.ErrClosedPipe)
	assert.Equal(t, io.EOF, ops.err)
	assert.Equal(t, 1, wakeups)

	ops.release(ops.add())
	assert.Equal(t, 1, ops.live.len, "a transport may still be using its buffer")
	ops.failAll(io.EOF)
	assert.Zero(t, ops.live.len)
}

func newPeerTable(size int) *peerTable {
	return &peerTable{
		cfg:     &Config{Size: size},
		matcher: &matcher{bySource: make([]*inbox, size)},
		byRank:  make([]*peer, size),
	}
}

func TestLatePeerLearnsOfClosing(t *testing.T) {
	peers := newPeerTable(3)
	early := peers.get(1)
	peers.beginClosing()

	assert.Equal(t, flagClosing, early.flags())
	assert.Equal(t, flagClosing, peers.get(2).flags())
}

func TestAnySourceSendsNoMoreAfterTheLastDeparture(t *testing.T) {
	peers := newPeerTable(3)
	ds := departures{cfg: peers.cfg, matcher: peers.matcher, ops: new(opTable), peers: peers}

	ds.noteFlags(peers.get(1), flagEnd)
	ds.noteFlags(peers.get(1), flagEnd)
	assert.False(t, ds.sendsNoMore(nil))
	ds.noteFlags(peers.get(2), flagEnd)
	assert.True(t, ds.sendsNoMore(nil))
}

// A poller that started during a claim would yield to it at once and be started again, while the caller never gets to run.
func TestClaimPostponesBackgroundPoller(t *testing.T) {
	d := &dispatcher{ops: &opTable{}, peers: newPeerTable(2), departures: &departures{}}
	p := &poller{dispatcher: d}
	assert.False(t, p.TakeCallerProgress(), "without a caller")

	p.claims++
	assert.True(t, p.TakeCallerProgress(), "during a claim")

	d.arriving = true
	assert.False(t, p.TakeCallerProgress(), "while data arrives")
}

func BenchmarkMatchInReverseOrder(b *testing.B) {
	messages := make([]op, 16_000)
	m := matcher{bySource: make([]*inbox, 1)}
	for b.Loop() {
		for tag := range messages {
			messages[tag].Message = Message{Kind: stored, Tag: tag}
			m.add(&messages[tag])
		}
		for tag := range slices.Backward(messages) {
			m.remove(m.findMessage(0, tag))
		}
	}
}

// fakeHealth is the Health of a group that has not been aborted.
type fakeHealth struct {
	Health
	absence error // returned by Absence for every rank
}

func (fakeHealth) Err() error { return nil }

func (fakeHealth) Overdue(_ context.Context, _ health.Wait, cause error) *errs.RankError {
	return &errs.RankError{Err: cause}
}

func (h fakeHealth) Absence(context.Context, int) error { return h.absence }

func TestLimitOfBatchWaitsForDebugger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resumes := time.Now().Add(time.Hour)
		held := func() bool { return time.Now().Before(resumes) }
		e := New(Config{Size: 2, PeerTimeout: time.Second, Held: held, Health: fakeHealth{}, Progress: progress.NewSet(time.Hour)})
		e.poller.polling = true // so that nothing acts on the error

		failed := make(chan time.Time, 1)
		e.ops.wake = func() { failed <- time.Now() }

		batch := &Transfer{e: e, total: 2, operation: new(progress.Operation)}
		e.Begin(t.Context(), batch.operation, batch, progress.Resources{})
		batch.attach(&op{Message: Message{Kind: Recv}})
		batch.limitRest()
		defer batch.stopLimit()
		assert.WithinRange(t, <-failed, resumes, resumes.Add(time.Second))
	})
}

func TestDepartureExplainsFailedHandshake(t *testing.T) {
	gone := errors.Join(errs.ErrPeerLeft, transport.ErrPeerLost)
	for name, test := range map[string]struct{ absence, dialErr, want error }{
		"left":                  {errs.ErrPeerLeft, io.ErrUnexpectedEOF, errs.ErrPeerLeft},
		"still a member":        {nil, transport.ErrPeerLost, nil},
		"no store, refusal":     {gone, transport.ErrPeerLost, gone},
		"no store, other error": {gone, transport.ErrProtocol, nil},
	} {
		c := connector{cfg: &Config{Health: fakeHealth{absence: test.absence}}}
		assert.Equal(t, test.want, c.departureError(&peer{}, test.dialErr), name)
	}
}
