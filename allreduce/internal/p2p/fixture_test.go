// These tests use only the API of package allreduce and the transport contract, so they do not depend
// on how the engine is built. One goroutine drives all ranks. Most tests run in virtual time, which
// advances only when all goroutines are blocked: a lost wakeup fails at once, and a busy loop hangs.
package p2p_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// Message sizes in bytes, chosen for the ways in which they travel.
const (
	small          = 8
	maxInline      = allreduce.MaxBufferedSend // the most that travels with the header
	maxEager       = 512 << 10                 // in groups of up to 64 ranks
	medium         = 5000
	pinnedFragment = 256 << 10                // the most that one request carries if the transport pins memory
	large          = 3*pinnedFragment + 12345 // more fragments than bounce buffers
)

// patience returns how long an operation may take that has nothing to wait for.
func patience() time.Duration {
	const virtualYear = 2000 // in which the clock of a synctest bubble starts
	if time.Now().Year() == virtualYear {
		return 20 * time.Second
	}
	return testenv.TimeLimit(20 * time.Second)
}

// A setup describes a group.
type setup struct {
	options
	size   int              // the default is 2
	driver transport.Driver // the default is an in-process network
	// configure adjusts the configuration of a rank, whose only driver is its spy.
	configure func(*allreduce.Config)
}

// A rank is a member of a group. Its methods stop the test if they fail or do not return.
type rank struct {
	*allreduce.Group
	t   *testing.T
	spy *spy
	log logBuffer
}

// join forms a group. When the test ends, it closes the group and checks that no region is left open.
func join(t *testing.T, s setup) []*rank {
	if s.driver == nil {
		s.driver = inproc.NewNetwork(inproc.Config{})
	}
	store := rendezvous.NewMemory()
	t.Cleanup(func() { store.Close() })

	ranks := make([]*rank, max(s.size, 2))
	errs := make([]error, len(ranks))
	var joining sync.WaitGroup
	for i := range ranks {
		r := newRank(t, s)
		ranks[i] = r
		config := allreduce.Config{
			Rank:      i,
			WorldSize: len(ranks),
			Store:     store,
			Drivers:   []transport.Driver{r.spy},
			Logger:    slog.New(slog.NewTextHandler(&r.log, nil)),
		}
		if s.configure != nil {
			s.configure(&config)
		}
		joining.Go(func() { r.Group, errs[i] = allreduce.Join(t.Context(), config) })
	}
	joining.Wait()
	require.NoError(t, errors.Join(errs...))

	for _, r := range ranks {
		r.spy.forget()
		t.Cleanup(r.close)
	}
	t.Cleanup(func() { spreadAbort(ranks) }) // runs first
	return ranks
}

// spreadAbort waits until all ranks know of an abort that one of them has seen. A rank that closes sooner
// may report a consequence of the abort instead.
func spreadAbort(ranks []*rank) {
	aborted := func(r *rank) bool { return r.FlightRecord().Abort != nil }
	usable := func(r *rank) bool {
		_, err := r.Explain(allreduce.BarrierRequest())
		return err == nil
	}

	deadline := time.Now().Add(patience())
	for slices.ContainsFunc(ranks, aborted) && slices.ContainsFunc(ranks, usable) && time.Now().Before(deadline) {
		<-time.After(time.Millisecond)
	}
}

func newRank(t *testing.T, s setup) *rank {
	return &rank{t: t, spy: &spy{
		Driver:  s.driver,
		options: s.options,
		t:       t,
		calls:   map[method][]mem.Memory{},
		hooks:   map[method]func(mem.Memory) error{},
	}}
}

func (r *rank) close() {
	err := r.Close()
	if !errors.Is(err, allreduce.ErrClosed) && !errors.Is(err, allreduce.ErrAborted) {
		assert.NoError(r.t, err)
	}
	assert.Zero(r.t, r.spy.openRegions.Load(), "open regions of rank %d", r.Rank())
}

// withPair runs f in virtual time on ranks 0 and 1 of a new group.
func withPair(t *testing.T, s setup, f func(t *testing.T, a, b *rank)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ranks := join(t, s)
		f(t, ranks[0], ranks[1])
	})
}

// settle lets everything happen that can happen without the test, including work in the background.
// It requires virtual time.
func settle() {
	<-time.After(10 * time.Millisecond)
	synctest.Wait()
}

// eventually waits in real time until condition holds.
func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience()); !condition(); runtime.Gosched() {
		require.True(t, time.Now().Before(deadline), "the condition never held")
	}
}

// A call is a function that runs on a goroutine of its own.
type call struct {
	t    *testing.T
	done chan struct{}
	err  error
}

func async(t *testing.T, f func() error) *call {
	c := &call{t: t, done: make(chan struct{})}
	go func() {
		defer close(c.done)
		c.err = f()
	}()
	return c
}

func (c *call) result() error {
	c.t.Helper()
	await(c.t, c.done)
	return c.err
}

func (c *call) succeeds() {
	c.t.Helper()
	require.NoError(c.t, c.result())
}

func await(t *testing.T, done <-chan struct{}) {
	t.Helper()
	timeout := time.NewTimer(patience())
	defer timeout.Stop()
	select {
	case <-done:
	case <-timeout.C:
		require.Fail(t, "the operation is stuck")
	}
}

// assertPending checks, in virtual time, that an operation cannot complete yet.
func assertPending(t *testing.T, done <-chan struct{}) {
	t.Helper()
	settle()
	select {
	case <-done:
		assert.Fail(t, "the operation has completed")
	default:
	}
}

// do runs a blocking request on a goroutine of its own.
func (r *rank) do(request allreduce.Request) *call {
	return r.doWith(context.Background(), request)
}

func (r *rank) doWith(ctx context.Context, request allreduce.Request) *call {
	return async(r.t, func() error { return r.Do(ctx, request) })
}

func (r *rank) start(request allreduce.Request) *allreduce.Work {
	r.t.Helper()
	return r.startWith(context.Background(), request)
}

func (r *rank) startWith(ctx context.Context, request allreduce.Request) *allreduce.Work {
	r.t.Helper()
	w, err := r.Start(ctx, request)
	require.NoError(r.t, err)
	return w
}

// wait calls w.Wait on a goroutine of its own.
func (r *rank) wait(w *allreduce.Work) *call {
	return async(r.t, func() error { return w.Wait(context.Background()) })
}

// send and recv return the requests for a message of bytes.
func send(x []byte, to *rank) allreduce.Request   { return allreduce.SendRequest(x, to.Rank()) }
func recv(x []byte, from *rank) allreduce.Request { return allreduce.RecvRequest(x, from.Rank()) }

// transfer runs a send and its receive.
func transfer(from, to *rank, sendRequest, recvRequest allreduce.Request) {
	from.t.Helper()
	sending := from.do(sendRequest)
	to.do(recvRequest).succeeds()
	sending.succeeds()
}

// exchange sends n random bytes and checks that they arrive.
func exchange(from, to *rank, n int) {
	from.t.Helper()
	want, got := random(n), make([]byte, n)
	src := bytes.Clone(want) // a faulty engine might overwrite it with what it delivers
	transfer(from, to, send(src, to), recv(got, from))
	assertSame(from.t, want, got)
	assertSame(from.t, want, src)
}

// connectQuietly sends a first message to a higher rank, in real time, and leaves no work in the background.
// A receive from a specific source might send a signal, which could arrive at any later time.
func connectQuietly(from, to *rank) {
	from.t.Helper()
	transfer(from, to, send(random(small), to), allreduce.RecvRequest(make([]byte, small), allreduce.AnySource))
	eventually(from.t, func() bool {
		from.FlightRecord() // waits for the engine's lock, whose holder may have yet to count its request
		return from.spy.outstanding.Load() == 0
	})
}

// payloads counts the calls of random.
var payloads atomic.Uint64

// random returns a payload that differs from earlier ones. No test depends on its values.
func random(n int) []byte {
	source := rand.NewPCG(payloads.Add(1), 0)
	x := make([]byte, n+8)
	for i := 0; i < n; i += 8 {
		binary.LittleEndian.PutUint64(x[i:], source.Uint64())
	}
	return x[:n]
}

// assertSame is like assert.Equal without printing megabytes.
func assertSame(t *testing.T, want, got []byte) {
	t.Helper()
	assert.True(t, bytes.Equal(want, got), "wrong data in a message of %d bytes", len(want))
}

// assertBlames checks that err names the rank that is responsible.
func assertBlames(t *testing.T, err error, want *rank) {
	t.Helper()
	var rankErr *allreduce.RankError
	if assert.ErrorAs(t, err, &rankErr) {
		assert.Equal(t, want.Rank(), rankErr.Rank, "%v", err)
	}
}

// A logBuffer is a strings.Builder that is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) count(s string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(b.text.String(), s)
}
