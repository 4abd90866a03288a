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
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// A rank is a Recorder with a real monitor and store. The test takes the place of the group that runs
// the operations. The store has only this rank, whatever the configuration says about the group.
type rank struct {
	flight.Recorder
	t     *testing.T
	cfg   flight.Config
	store *rdzv.Memory
	node  *membership.Node
	log   strings.Builder
	close func() error

	related *health.Related // shared with other groups of the same process, or nil

	// The state of the group.
	pending []observe.Operation
	ping    func(context.Context) error
}

// newRank returns rank 0 of 2. The test may change its cfg before it calls start.
func newRank(t *testing.T) *rank {
	return newRankWithStore(t, func(s rendezvous.Store) rendezvous.Store { return s })
}

// newRankWithStore is like newRank, but the rank uses the store through the result of wrap.
func newRankWithStore(t *testing.T, wrap func(rendezvous.Store) rendezvous.Store) *rank {
	r := &rank{t: t, store: rdzv.NewMemory()}
	t.Cleanup(func() { r.store.Close() })

	var err error
	r.node, err = membership.Open(t.Context(), membership.Config{
		Store:       wrap(r.store),
		Launch:      launcher.Launch{WorldSize: 1},
		PeerTimeout: time.Minute,
		Log:         slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)

	r.cfg = flight.Config{
		Group:      observe.Group{ID: "id", Job: "job1", Name: "world", Size: 2},
		DumpNames:  &flight.DumpNames{Root: "world"},
		Generation: firstGeneration(t, r.node),
		Conns:      func() int { return 0 },
		Pending:    func() []observe.Operation { return r.pending },
		Ledger:     record.NewLedger(observe.Now()),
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
	r.cfg.Ping = r.Ping
	r.cfg.Health.Attach(r, transport.Host{})
	r.cfg.Log = &r.cfg.Health.Ops
	r.Start(r.cfg)

	r.close = sync.OnceValue(func() error {
		r.cfg.Health.Close()
		return r.Close()
	})
	r.t.Cleanup(func() { _ = r.close() })
	return r
}

// Interrupt and PeerGone implement health.DataPlane.
func (r *rank) Interrupt(error)                       {}
func (r *rank) Ping(ctx context.Context, _ int) error { return r.ping(ctx) }

func (*rank) PeerGone(int, error) {}

// abort fails the group because of the given rank.
func (r *rank) abort(blamed int) {
	_ = r.cfg.Health.Publish(r.cfg.Health.Blame(blamed, errors.New("out of coffee")))
}

// barrier returns a collective with a source of the given size.
func barrier(bytes int) *record.Collective {
	f := wire.Fingerprint{Caller: wire.Barrier}
	return &record.Collective{Template: &record.Template{Fingerprint: f}, Length: f.Bytes, Size: bytes}
}

// Only large collectives are always timed.
var (
	small = barrier(record.MinTimed - 1)
	large = barrier(record.MinTimed)
)

func (r *rank) begin(c *record.Collective) { r.cfg.Log.Begin(r.t.Context(), c, false) }

func (r *rank) end(c *record.Collective, err error) { r.cfg.Log.End(c, err) }

// run runs c the given number of times.
func (r *rank) run(c *record.Collective, times int) {
	for range times {
		r.begin(c)
		r.end(c, nil)
	}
}

// send records a completed send.
func (r *rank) send(seq uint64) {
	o := observe.Operation{Name: observe.Send, Seq: seq, Peer: 1, Start: observe.Now()}
	r.cfg.Log.BeginMessage(r.t.Context(), o)
	o.End = observe.Now()
	r.cfg.Log.EndMessage(r.t.Context(), o, nil)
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
