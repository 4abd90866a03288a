package membership_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// process simulates a separate process: a World with its own store client.
type process struct {
	*membership.World
	client *rendezvous.MemoryClient
}

func newProcess(t *testing.T, store *rendezvous.Memory) process {
	t.Helper()
	client := store.Client()
	w, err := membership.Acquire(t.Context(), membership.Config{Store: client, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, w.Release())
		assert.NoError(t, client.Close())
	})
	return process{w, client}
}

// valueOf returns a rank's input to an exchange.
func valueOf(rank int) []byte { return []byte(strings.Repeat("x", rank)) }

func (p process) exchange(ctx context.Context, rank, ranks int) error {
	all, err := p.Exchange(ctx, membership.Exchange{Name: "all", Rank: rank, WorldSize: ranks, Value: valueOf(rank)})
	for i, b := range all {
		if string(b) != string(valueOf(i)) {
			return fmt.Errorf("rank %d has %q from rank %d", rank, b, i)
		}
	}
	if err == nil && len(all) != ranks {
		err = fmt.Errorf("rank %d has %d values", rank, len(all))
	}
	return err
}

func TestExchange(t *testing.T) {
	leak.Check(t)
	for _, ranks := range []int{1, 2, 5, 100} {
		store := rendezvous.NewMemory()
		var all sync.WaitGroup
		for rank := range ranks {
			p := newProcess(t, store)
			all.Go(func() { assert.NoError(t, p.exchange(t.Context(), rank, ranks)) })
		}
		all.Wait()
	}
}

// A process that dies before the exchange completes can be replaced.
func TestReplaceRankDuringExchange(t *testing.T) {
	leak.Check(t)
	store := rendezvous.NewMemory()
	var all sync.WaitGroup
	for rank := range 2 {
		p := newProcess(t, store)
		all.Go(func() { assert.NoError(t, p.exchange(t.Context(), rank, 3)) })
	}
	dying, replacement := newProcess(t, store), newProcess(t, store)
	var first, second error
	all.Go(func() { first = dying.exchange(t.Context(), 2, 3) })
	_, err := store.Get(t.Context(), "all/2")
	require.NoError(t, err)
	// The outcome depends on whether rank 0 collects the records before the drop.
	dying.client.Drop()
	all.Go(func() { second = replacement.exchange(t.Context(), 2, 3) })
	all.Wait()
	if second != nil { // the exchange completed before the drop
		assert.ErrorIs(t, second, membership.ErrAlreadyFormed)
	} else {
		assert.Error(t, first, "two processes were rank 2")
	}
}

func TestMissing(t *testing.T) {
	leak.Check(t)
	p := newProcess(t, rendezvous.NewMemory())
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	var missing *rendezvous.MissingError
	require.ErrorAs(t, p.exchange(ctx, 1, 4), &missing)
	assert.Equal(t, []int{0, 2, 3}, missing.Missing)
	require.ErrorIs(t, missing, context.DeadlineExceeded)
	keys, err := p.client.List(t.Context(), "all/")
	require.NoError(t, err)
	assert.Empty(t, keys, "a rank that timed out must withdraw its record")
}

// Ranks with different world sizes must fail rather than wait for nonexistent peers.
func TestWorldSizeMismatch(t *testing.T) {
	leak.Check(t)
	for _, counts := range [][]int{{2, 3}, {3, 2}} {
		store := rendezvous.NewMemory()
		var all sync.WaitGroup
		for rank, ranks := range counts {
			p := newProcess(t, store)
			all.Go(func() {
				assert.ErrorIs(t, p.exchange(t.Context(), rank, ranks), membership.ErrWorldSize, "%v: rank %d", counts, rank)
			})
		}
		all.Wait()
	}
}

// recorder is a Listener that stores all events.
type recorder struct {
	mu     sync.Mutex
	events []membership.Event
	more   chan struct{}
}

func (d *recorder) HandleEvent(n membership.Event) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.events = append(d.events, n)
	d.more <- struct{}{}
}

// All listeners, including late subscribers, see aborts and failures in the same order.
func TestEventOrder(t *testing.T) {
	leak.Check(t)
	store := rendezvous.NewMemory()
	a, b, c := newProcess(t, store), newProcess(t, store), newProcess(t, store)
	var publishers sync.WaitGroup
	for i, p := range []process{a, b} {
		publishers.Go(func() {
			for k := range 10 {
				assert.NoError(t, p.Publish(t.Context(), membership.Event{Kind: membership.Abort, Group: uint64(i), Text: fmt.Sprint(k)}))
			}
		})
	}
	publishers.Wait()
	c.client.Drop()
	recorders := [2]*recorder{}
	for i, p := range []process{a, b} {
		recorders[i] = &recorder{more: make(chan struct{}, 30)}
		p.Subscribe(recorders[i])
		for range 21 {
			<-recorders[i].more
		}
		p.Unsubscribe(recorders[i])
	}
	assert.Equal(t, recorders[0].events, recorders[1].events)
	last := recorders[0].events[20]
	assert.Equal(t, c.ID(), last.Process)
	assert.Equal(t, membership.ProcessLost, last.Kind)
	assert.NotEmpty(t, last.Text)
}

func TestReferenceCounting(t *testing.T) {
	leak.Check(t)
	store := rendezvous.NewMemory()
	client := store.Client()
	defer client.Close()
	c := membership.Config{Store: client, Log: slog.New(slog.DiscardHandler)}
	first, err := membership.Acquire(t.Context(), c)
	require.NoError(t, err)
	second, err := membership.Acquire(t.Context(), c)
	require.NoError(t, err)
	assert.Same(t, first, second)
	require.NoError(t, first.Release())
	present, err := second.Present(t.Context(), []string{first.ID(), "another"})
	require.NoError(t, err)
	assert.Equal(t, map[string]bool{first.ID(): true, "another": false}, present)
	require.NoError(t, second.Release())
	keys, err := store.List(t.Context(), "there/")
	require.NoError(t, err)
	assert.Empty(t, keys)
}

// slowStore blocks in Release until the context is done.
type slowStore struct{ rendezvous.Store }

func (slowStore) Release(ctx context.Context, _ string) error {
	<-ctx.Done()
	return ctx.Err()
}

// A store can be slow when hundreds of ranks leave at once. That must not cause an error.
func TestReleaseWithSlowStore(t *testing.T) {
	leak.Check(t)
	client := rendezvous.NewMemory().Client()
	defer client.Close()
	w, err := membership.Acquire(t.Context(), membership.Config{Store: slowStore{client}, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	assert.NoError(t, w.Release())
}
