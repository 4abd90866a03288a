package bench

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// fakeWorld is an in-memory group. The last rank to enter a call computes all results.
type fakeWorld struct {
	mu         sync.Mutex
	arrived    *sync.Cond
	ranks      int
	waiting    []allreduce.Request // the current call, by rank
	count      int
	round      int
	err        error
	skipWrites bool // leave Dst unchanged
	// corrupt, if set, runs after each call and may modify a rank's buffers.
	corrupt func(round, rank int, r allreduce.Request)
}

func newFakeWorld(ranks int) *fakeWorld {
	w := &fakeWorld{ranks: ranks, waiting: make([]allreduce.Request, ranks)}
	w.arrived = sync.NewCond(&w.mu)
	return w
}

// run calls f concurrently on every rank.
func (w *fakeWorld) run(t *testing.T, f func(g Group) error) {
	t.Helper()
	errs := make([]error, w.ranks)
	var all sync.WaitGroup
	for rank := range w.ranks {
		all.Go(func() { errs[rank] = f(fakeGroup{w, rank}) })
	}
	all.Wait()
	require.NoError(t, errors.Join(errs...))
}

type fakeGroup struct {
	*fakeWorld
	rank int
}

func (g fakeGroup) Algorithm(allreduce.Request) string     { return "fake" }
func (g fakeGroup) Rank() int                              { return g.rank }
func (g fakeGroup) Size() int                              { return g.ranks }
func (g fakeGroup) Stats() (s allreduce.Stats)             { return fakeStages }
func (g fakeGroup) Alloc(n int) (Buffer, error)            { return mem.Alloc(n) }
func (g fakeGroup) Register(mem.Memory) (io.Closer, error) { return nil, errors.ErrUnsupported }
func (g fakeGroup) Barrier(ctx context.Context) error      { return g.Do(ctx, allreduce.Request{}) }
func (g fakeGroup) Start(context.Context, allreduce.Request) (*allreduce.Work, error) {
	return nil, errors.ErrUnsupported
}
func (g fakeGroup) Prepare(r allreduce.Request) (Persistent, error) {
	return fakePersistent{g, r}, nil
}
func (g fakeGroup) Do(_ context.Context, r allreduce.Request) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	round := g.round
	g.waiting[g.rank] = r
	if g.count++; g.count == g.ranks {
		g.err = g.perform()
		g.count = 0
		g.round++
		g.arrived.Broadcast()
	}
	for g.round == round {
		g.arrived.Wait()
	}
	return g.err
}

type fakePersistent struct {
	g fakeGroup
	r allreduce.Request
}

func (f fakePersistent) Run(ctx context.Context) error { return f.g.Do(ctx, f.r) }
func (f fakePersistent) Close() error                  { return nil }

// perform executes the current call once all ranks have entered it.
func (w *fakeWorld) perform() error {
	if w.waiting[0].Collective == 0 { // a barrier
		return nil
	}
	results := make([][]byte, w.ranks)
	for rank := range results {
		var err error
		if results[rank], err = w.result(rank); err != nil {
			return err
		}
	}
	for rank, r := range w.waiting {
		// Int64 and Float64 calls carry the benchmark's own counts and timings.
		if !w.skipWrites || r.Type == reduce.Int64 || r.Type == reduce.Float64 {
			copy(r.Dst.Bytes(), results[rank])
		}
		if w.corrupt != nil {
			w.corrupt(w.round, rank, r)
		}
	}
	return nil
}

// layout derives the layout of the current call from the root, which has both buffers.
func (w *fakeWorld) layout() schedule.Layout {
	r := w.waiting[w.waiting[0].Root]
	p := &point{definition: &definition{collective: r.Collective}, ranks: w.ranks, root: r.Root, typ: r.Type}
	l := p.layout(0)
	l.Count = min(r.Src.Len(), r.Dst.Len()) / l.Elem
	if r.Collective.HasPairBlocks() {
		l.Count /= w.ranks
	}
	return l
}

// result computes rank's output for the current call from the definition of the collective.
func (w *fakeWorld) result(rank int) ([]byte, error) {
	l, r := w.layout(), w.waiting[rank]
	result := make([]byte, l.ResultLen(rank))
	for _, c := range l.ResultChunks(rank) {
		var parts [][]byte
		for from, request := range w.waiting {
			if r.Collective.Reduces() && from < r.Collective.NumInputs(rank, w.ranks) ||
				!r.Collective.Reduces() && from == l.Origin(c) {
				off, _ := l.Source(from, c)
				parts = append(parts, request.Src.Bytes()[off:][:l.Len(c)])
			}
		}
		at, _ := l.Result(rank, c)
		if !r.Collective.Reduces() {
			copy(result[at:], parts[0])
			continue
		}
		reducer, err := r.Op.Reducer(r.Type)
		if err != nil {
			return nil, err
		}
		reducer.Reduce(result[at:][:l.Len(c)], len(parts), parts...)
	}
	return result, nil
}

// fakeStages is the value that Stats returns on every rank.
var fakeStages = allreduce.Stats{Busy: 40e3, Overlapped: 10e3}
