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

// process is a World with a client of its own, as another process has it.
type process struct {
	*membership.World
	client *rendezvous.MemoryClient
}

func enter(t *testing.T, meet *rendezvous.Memory) process {
	t.Helper()
	client := meet.Client()
	w, err := membership.Enter(t.Context(), membership.Config{Store: client, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, w.Leave())
		assert.NoError(t, client.Close())
	})
	return process{w, client}
}

// bring is what a rank brings to an exchange, and what it is to get.
func bring(rank int) []byte { return []byte(strings.Repeat("x", rank)) }

func (p process) exchange(ctx context.Context, rank, ranks int) error {
	all, err := p.Exchange(ctx, membership.Exchange{Name: "all", Rank: rank, Ranks: ranks, Value: bring(rank)})
	for i, b := range all {
		if string(b) != string(bring(i)) {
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
		meet := rendezvous.NewMemory()
		var all sync.WaitGroup
		for rank := range ranks {
			p := enter(t, meet)
			all.Go(func() { assert.NoError(t, p.exchange(t.Context(), rank, ranks)) })
		}
		all.Wait()
	}
}

// TestHeir: a process that dies before all have come makes room for the next.
func TestHeir(t *testing.T) {
	leak.Check(t)
	meet := rendezvous.NewMemory()
	var all sync.WaitGroup
	for rank := range 2 {
		p := enter(t, meet)
		all.Go(func() { assert.NoError(t, p.exchange(t.Context(), rank, 3)) })
	}
	dying, heir := enter(t, meet), enter(t, meet)
	var first, second error
	all.Go(func() { first = dying.exchange(t.Context(), 2, 3) })
	_, err := meet.Get(t.Context(), "all/2")
	require.NoError(t, err)
	// Rank 0 may not have come yet: only then is the first process too late to be counted.
	dying.client.Drop()
	all.Go(func() { second = heir.exchange(t.Context(), 2, 3) })
	all.Wait()
	if second != nil { // the first was counted in time
		assert.ErrorIs(t, second, membership.ErrFormed)
	} else {
		assert.Error(t, first, "two processes were rank 2")
	}
}

func TestMissing(t *testing.T) {
	leak.Check(t)
	p := enter(t, rendezvous.NewMemory())
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	var missing *rendezvous.MissingError
	require.ErrorAs(t, p.exchange(ctx, 1, 4), &missing)
	assert.Equal(t, []int{0, 2, 3}, missing.Missing)
	require.ErrorIs(t, missing, context.DeadlineExceeded)
	keys, err := p.client.List(t.Context(), "all/")
	require.NoError(t, err)
	assert.Empty(t, keys, "nobody is to count on who has given up")
}

// TestMiscount: ranks that count differently do not wait for those that never come.
func TestMiscount(t *testing.T) {
	leak.Check(t)
	for _, counts := range [][]int{{2, 3}, {3, 2}} {
		meet := rendezvous.NewMemory()
		var all sync.WaitGroup
		for rank, ranks := range counts {
			p := enter(t, meet)
			all.Go(func() {
				assert.ErrorIs(t, p.exchange(t.Context(), rank, ranks), membership.ErrMiscount, "%v: rank %d", counts, rank)
			})
		}
		all.Wait()
	}
}

// diary keeps the news that it hears.
type diary struct {
	mu   sync.Mutex
	news []membership.News
	more chan struct{}
}

func (d *diary) Hear(n membership.News) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.news = append(d.news, n)
	d.more <- struct{}{}
}

// TestNews: all hear the same news in the same order, also who comes later; and of deaths.
func TestNews(t *testing.T) {
	leak.Check(t)
	meet := rendezvous.NewMemory()
	a, b, c := enter(t, meet), enter(t, meet), enter(t, meet)
	var telling sync.WaitGroup
	for i, p := range []process{a, b} {
		telling.Go(func() {
			for k := range 10 {
				assert.NoError(t, p.Tell(t.Context(), membership.News{Kind: membership.Abort, Group: uint64(i), Text: fmt.Sprint(k)}))
			}
		})
	}
	telling.Wait()
	c.client.Drop()
	diaries := [2]*diary{}
	for i, p := range []process{a, b} {
		diaries[i] = &diary{more: make(chan struct{}, 30)}
		p.Listen(diaries[i])
		for range 21 {
			<-diaries[i].more
		}
		p.Ignore(diaries[i])
	}
	assert.Equal(t, diaries[0].news, diaries[1].news)
	last := diaries[0].news[20]
	assert.Equal(t, c.ID(), last.Process)
	assert.Equal(t, membership.Death, last.Kind)
	assert.NotEmpty(t, last.Text)
}

// TestOneWorld: a process that enters again is in the same World until it has left as often.
func TestOneWorld(t *testing.T) {
	leak.Check(t)
	meet := rendezvous.NewMemory()
	client := meet.Client()
	defer client.Close()
	c := membership.Config{Store: client, Log: slog.New(slog.DiscardHandler)}
	first, err := membership.Enter(t.Context(), c)
	require.NoError(t, err)
	second, err := membership.Enter(t.Context(), c)
	require.NoError(t, err)
	assert.Same(t, first, second)
	require.NoError(t, first.Leave())
	there, err := second.Present(t.Context(), []string{first.ID(), "another"})
	require.NoError(t, err)
	assert.Equal(t, map[string]bool{first.ID(): true, "another": false}, there)
	require.NoError(t, second.Leave())
	keys, err := meet.List(t.Context(), "there/")
	require.NoError(t, err)
	assert.Empty(t, keys)
}

// slow is a store that does not answer in time when a process leaves.
type slow struct{ rendezvous.Store }

func (slow) Release(ctx context.Context, _ string) error {
	<-ctx.Done()
	return ctx.Err()
}

// TestLeaveSlowStore: hundreds that leave at once keep a store busy. Nobody's work has failed.
func TestLeaveSlowStore(t *testing.T) {
	leak.Check(t)
	client := rendezvous.NewMemory().Client()
	defer client.Close()
	w, err := membership.Enter(t.Context(), membership.Config{Store: slow{client}, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	assert.NoError(t, w.Leave())
}
