package bench

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// fakeWorld is an in-memory group whose results a test can corrupt. The last rank to enter a call
// computes all results. It supports barriers and collectives with equal blocks.
type fakeWorld struct {
	ranks int
	// corrupt, if set, runs after each collective and may modify a rank's buffers.
	corrupt func(round, rank int, r allreduce.Request)

	mu         sync.Mutex
	roundEnded *sync.Cond
	round      int                 // number of completed calls
	requests   []allreduce.Request // of the current call, by rank
	values     [][]byte            // of AllGatherBytes, by rank
	arrived    int                 // number of ranks in the current call
	err        error               // of the last completed call
	skipWrites bool                // leave Dst unchanged
}

func newFakeWorld(ranks int) *fakeWorld {
	w := &fakeWorld{ranks: ranks, requests: make([]allreduce.Request, ranks), values: make([][]byte, ranks)}
	w.roundEnded = sync.NewCond(&w.mu)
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

// perform executes the current call once all ranks have entered it. The caller holds w.mu.
func (w *fakeWorld) perform() error {
	if w.requests[0].Collective == 0 { // a barrier
		return nil
	}

	// Compute all results before writing any, because in place they overwrite the inputs.
	results := make([][]byte, w.ranks)
	for rank := range results {
		var err error
		if results[rank], err = w.result(rank); err != nil {
			return err
		}
	}

	for rank, r := range w.requests {
		// Int64 and Float64 calls carry the benchmark's own counts and timings.
		isBookkeeping := r.Type == reduce.Int64 || r.Type == reduce.Float64
		if !w.skipWrites || isBookkeeping {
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
	r := w.requests[w.requests[0].Root]
	count := min(r.Src.Len(), r.Dst.Len()) / r.Type.Size() // the shorter buffer is one block
	if schedule.Collective(r.Collective).HasPairBlocks() { // except in AllToAll
		count /= w.ranks
	}

	d := &definition{collective: schedule.Collective(r.Collective)}
	p := &point{definition: d, ranks: w.ranks, root: r.Root, typ: r.Type, count: count}
	return p.layout(0)
}

// result computes rank's output for the current call from the definition of the collective.
func (w *fakeWorld) result(rank int) ([]byte, error) {
	l := w.layout()
	r := w.requests[rank]
	input := func(from, chunk int) []byte {
		offset, _ := l.Source(from, chunk)
		return w.requests[from].Src.Bytes()[offset:][:l.Len(chunk)]
	}

	result := make([]byte, l.ResultLen(rank))
	for _, chunk := range l.ResultChunks(rank) {
		offset, _ := l.Result(rank, chunk)
		dst := result[offset:][:l.Len(chunk)]
		if !schedule.Collective(r.Collective).Reduces() {
			copy(dst, input(l.Origin(chunk), chunk))
			continue
		}

		var inputs [][]byte
		for from := range schedule.Collective(r.Collective).NumInputs(rank, w.ranks) {
			inputs = append(inputs, input(from, chunk))
		}
		reducer, err := r.Op.Reducer(r.Type)
		if err != nil {
			return nil, err
		}
		reducer.Reduce(dst, len(inputs), inputs...)
	}
	return result, nil
}

// fakeGroup is one rank of a fakeWorld.
type fakeGroup struct {
	*fakeWorld
	rank int
}

func (g fakeGroup) Rank() int                              { return g.rank }
func (g fakeGroup) Size() int                              { return g.ranks }
func (g fakeGroup) Info() allreduce.Info                   { return allreduce.Info{Conns: 1 + g.rank} }
func (g fakeGroup) Name() string                           { return "world" }
func (g fakeGroup) Alloc(n int) (Buffer, error)            { return mem.Alloc(n) }
func (g fakeGroup) Register(mem.Memory) (io.Closer, error) { return nil, errors.ErrUnsupported }
func (g fakeGroup) Split(context.Context, int, int, ...allreduce.SubgroupOption) (*allreduce.Group, error) {
	return nil, errors.ErrUnsupported
}

func (g fakeGroup) Barrier(ctx context.Context) error { return g.Do(ctx, allreduce.Request{}) }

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
	g.requests[g.rank] = r
	g.arrived++

	if g.arrived == g.ranks {
		g.err = g.perform()
		g.arrived = 0
		g.round++
		g.roundEnded.Broadcast()
	}
	for g.round == round {
		g.roundEnded.Wait()
	}
	return g.err
}

func (g fakeGroup) AllGatherBytes(ctx context.Context, data []byte) ([][]byte, error) {
	g.values[g.rank] = data
	if err := g.Barrier(ctx); err != nil {
		return nil, err
	}

	values := slices.Clone(g.values)
	return values, g.Barrier(ctx) // before any rank replaces its value
}

type fakePersistent struct {
	group   fakeGroup
	request allreduce.Request
}

func (p fakePersistent) Run(ctx context.Context) error { return p.group.Do(ctx, p.request) }
func (p fakePersistent) Close() error                  { return nil }

func (g fakeGroup) Explain(allreduce.Request) (allreduce.Choice, error) {
	return allreduce.Choice{Algorithm: "fake"}, nil
}
