package flight_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/engine/account"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

func newAccount() *account.Group {
	g := &account.Group{Ledger: account.New(observe.Now()), LaunchRanks: []int{0, 1}}
	g.Open(observe.Traffic{Size: 2})
	return g
}

// A rank is a Recorder with a real monitor and store. The test takes the place of the group that runs
// the operations. The store has only this rank, whatever the configuration says about the group.
type rank struct {
	flight.Recorder
	t     *testing.T
	cfg   flight.Config
	store *rendezvous.Memory
	node  *membership.Node
	log   strings.Builder
	close func() error

	related *health.Related // shared with other groups of the same process, or nil

	// The state of the group.
	waitingFor int
	pending    []observe.Operation
	background bool // no caller waits for the running collective
	ping       func(context.Context) error
}

// newRank returns rank 0 of 2. The test may change its cfg before it calls start.
func newRank(t *testing.T) *rank {
	return newRankWithStore(t, func(s rendezvous.Store) rendezvous.Store { return s })
}

// newRankWithStore is like newRank, but the rank uses the store through the result of wrap.
func newRankWithStore(t *testing.T, wrap func(rendezvous.Store) rendezvous.Store) *rank {
	r := &rank{t: t, store: rendezvous.NewMemory(), waitingFor: -1}
	t.Cleanup(func() { r.store.Close() })

	var err error
	r.node, err = membership.Open(t.Context(), membership.Config{
		Store:       wrap(r.store),
		Launch:      rendezvous.Launch{WorldSize: 1},
		PeerTimeout: time.Minute,
		Log:         slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)

	r.cfg = flight.Config{
		Group:      observe.Group{ID: "id", Job: "job1", Name: "world", Size: 2},
		DumpNames:  &flight.DumpNames{Root: "world"},
		Generation: firstGeneration(t, r.node),
		Tracer:     new(trace.Tracer),
		Pending:    func() []observe.Operation { return r.pending },
		Attention:  func() (bool, observe.Time) { return r.background, 0 },
		Account:    newAccount(),
		Describe:   func(*observe.Operation, *wire.Fingerprint) {},
		Logger:     slog.New(slog.NewTextHandler(&r.log, nil)),
	}
	return r
}

// firstGeneration joins, and closes node when the test ends.
func firstGeneration(t *testing.T, node *membership.Node) *membership.Generation {
	t.Cleanup(func() { node.Close() })
	generation, err := node.Next(t.Context(), nil)
	require.NoError(t, err)
	return generation
}

func (r *rank) start() *rank {
	r.cfg.Health = health.New(r.cfg.Generation, health.Config{
		PeerTimeout: time.Minute,
		Logger:      slog.New(slog.DiscardHandler),
		Related:     r.related,
	})
	r.cfg.Health.Attach(r, transport.Host{})
	r.Start(r.cfg)

	r.close = sync.OnceValue(func() error {
		r.cfg.Health.Close()
		return r.Close()
	})
	r.t.Cleanup(func() { _ = r.close() })
	return r
}

// Interrupt, WaitingFor and Ping implement health.DataPlane.
func (r *rank) Interrupt(error)                       {}
func (r *rank) WaitingFor() int                       { return r.waitingFor }
func (r *rank) Ping(ctx context.Context, _ int) error { return r.ping(ctx) }

func (*rank) PeerGone(int, error) {}

func (*rank) SendNotice(context.Context, int, []byte) error { return errors.ErrUnsupported }

// abort fails the group because of the given rank.
func (r *rank) abort(blamed int) {
	_ = r.cfg.Health.Publish(r.cfg.Health.Blame(blamed, errors.New("out of coffee")))
}

// barrier returns a collective with a source of the given size.
func barrier(bytes int) *planner.CompiledCall {
	c := &planner.CompiledCall{Choice: new(tuner.Choice), Fingerprint: wire.Fingerprint{Caller: wire.Barrier}}
	c.Job.MaxSourceLen = bytes
	return c
}

// Only large collectives are always timed.
var (
	small = barrier(trace.MinTimed - 1)
	large = barrier(trace.MinTimed)
)

func (r *rank) begin(c *planner.CompiledCall) {
	seq := r.cfg.Health.Ops.Begin(&c.Fingerprint, 0, 0)
	r.Begin(r.t.Context(), c, seq)
}

func (r *rank) end(c *planner.CompiledCall, err error) {
	r.End(c, err)
	r.cfg.Health.Ops.End()
}

// run runs c the given number of times.
func (r *rank) run(c *planner.CompiledCall, times int) {
	for range times {
		r.begin(c)
		r.end(c, nil)
	}
}

// send records a completed send.
func (r *rank) send(seq uint64) {
	o := observe.Operation{Name: observe.Send, Seq: seq, Peer: 1, Start: observe.Now()}
	r.Started(r.t.Context(), o)
	o.End = observe.Now()
	r.Ended(r.t.Context(), o, nil)
}

// describe lists operations, as in "barrier #1 timed".
func describe(operations []observe.Operation) (list []string) {
	for _, o := range operations {
		text := fmt.Sprintf("%s #%d", o.Name, o.Seq)
		if o.Start != 0 {
			text += " timed"
		}
		list = append(list, text)
	}
	return list
}

// An observer calls f for every event.
type observer struct {
	spans bool
	f     func(observe.Event)
}

func (o observer) WantsSpans() bool                           { return o.spans }
func (o observer) Observe(_ context.Context, e observe.Event) { o.f(e) }
