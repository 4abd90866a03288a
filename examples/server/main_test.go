package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// numClients is the number of requests that the tests send at the same time.
const numClients = 8

// A query holds the parameters of a request.
type query struct {
	Seed  int64
	Steps int
}

// wantTokens computes an answer on one rank.
func wantTokens(req query) (tokens []int64) {
	state := initialState(req.Seed)
	for range req.Steps {
		next := make([]int64, dimension)
		for row := range next {
			for column, x := range state {
				next[row] = (next[row] + weight(row, column)*x) % vocabulary
			}
		}
		state = next
		tokens = append(tokens, state[0])
	}
	return tokens
}

type client struct {
	http.Client
	address string
}

func newClient(t *testing.T, address string) *client {
	c := &client{address: address}
	c.Transport = &http.Transport{MaxIdleConnsPerHost: numClients}
	t.Cleanup(c.CloseIdleConnections)
	return c
}

// get returns the body of a response with status 200, or else an error that includes it.
func (c *client) get(ctx context.Context, path string) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.address+path, nil)
	if err != nil {
		return nil, err
	}
	response, err := c.Do(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", response.Status, body)
	}
	return body, err
}

// check sends req, and returns an error unless the answer is correct.
func (c *client) check(ctx context.Context, req query) error {
	body, err := c.get(ctx, fmt.Sprintf("/generate?seed=%d&steps=%d", req.Seed, req.Steps))
	if err != nil {
		return err
	}

	var got []int64
	if err := json.Unmarshal(body, &got); err != nil {
		return err
	}
	if want := wantTokens(req); !slices.Equal(got, want) {
		return fmt.Errorf("the answer to %+v is %v, want %v", req, got, want)
	}
	return nil
}

// await polls until done reports true.
func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); <-time.After(5 * time.Millisecond) {
		require.Less(t, time.Since(start), testenv.HangTimeout, "waiting for %s", what)
	}
}

// awaitRanks waits until the server is healthy and has n ranks.
func (c *client) awaitRanks(t *testing.T, n int) {
	t.Helper()
	want := fmt.Sprintf("serving with %d ranks\n", n)
	await(t, want, func() bool {
		body, _ := c.get(t.Context(), "/healthz")
		return string(body) == want
	})
}

// startInProcess starts a server whose ranks are goroutines, and returns a client and rank 0.
func startInProcess(t *testing.T) (*client, *server) {
	const ranks = 3
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	client := newClient(t, listener.Addr().String())

	cluster := allreducetest.NewCluster(t, allreducetest.Timeout(testenv.HangTimeout))
	t.Cleanup(cluster.Wait) // the end of t.Context stops the ranks
	var servers [ranks]server
	for rank := range servers {
		s := &servers[rank]
		s.timeout = testenv.HangTimeout
		s.listen = func() (net.Listener, error) { return listener, nil }
		cluster.Start(rank, ranks, func(_ context.Context, cfg allreduce.Config) error {
			assert.ErrorIs(t, s.run(t.Context(), cfg), context.Canceled)
			return nil
		})
	}

	client.awaitRanks(t, ranks)
	return client, &servers[0]
}

// TestFullBatch sends more requests at once than the batch and its queue can hold.
func TestFullBatch(t *testing.T) {
	client, _ := startInProcess(t)

	var senders sync.WaitGroup
	for i := range int64(3 * maxBatch) {
		senders.Go(func() { assert.NoError(t, client.check(t.Context(), query{Seed: i, Steps: 20})) })
	}
	senders.Wait()
	client.CloseIdleConnections()
}

// usage describes the resources of this process.
type usage struct{ heap, goroutines, descriptors int }

func measure() usage {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	descriptors, _ := os.ReadDir("/proc/self/fd") // none on other systems
	return usage{heap: int(stats.HeapAlloc), goroutines: runtime.NumGoroutine(), descriptors: len(descriptors)}
}

// A canceler cancels a long request once a worker is computing it.
type canceler struct {
	mu      sync.Mutex // held for one request at a time
	started atomic.Pointer[context.CancelFunc]
	steps   atomic.Int64 // of all requests, on rank 1
}

// canceledSeed is the seed of the requests to cancel. All others have a lower one.
const canceledSeed = vocabulary - 1

func (c *canceler) install(t *testing.T) {
	original := multiply
	t.Cleanup(func() { multiply = original })

	marker := initialState(canceledSeed)
	multiply = func(product, state vector, rank, ranks int) {
		if rank == 1 {
			c.steps.Add(1)
		}
		if rank == 1 && slices.Equal(state, marker) {
			(*c.started.Load())()
		}
		original(product, state, rank, ranks)
	}
}

func (c *canceler) send(t *testing.T, client *client) {
	c.mu.Lock()
	defer c.mu.Unlock()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c.started.Store(&cancel)
	assert.ErrorIs(t, client.check(ctx, query{Seed: canceledSeed, Steps: maxSteps}), context.Canceled)
}

// sendRequests sends n requests, several at a time, and cancels every tenth.
func sendRequests(t *testing.T, client *client, canceler *canceler, n int64) {
	var sent atomic.Int64
	var senders sync.WaitGroup
	for range numClients {
		senders.Go(func() {
			for i := sent.Add(1); i <= n && !t.Failed(); i = sent.Add(1) {
				if i%10 == 0 {
					canceler.send(t, client)
				} else {
					assert.NoError(t, client.check(t.Context(), query{Seed: i % canceledSeed, Steps: 1 + int(i%3)}))
				}
			}
		})
	}
	senders.Wait()
	client.CloseIdleConnections()
}

func TestManyRequests(t *testing.T) {
	const warmUp = 500
	requests := int64(10_000)
	if testing.Short() {
		requests = 200
	}
	leak.Check(t)
	canceler := new(canceler)
	canceler.install(t)

	client, frontend := startInProcess(t)
	group := frontend.group.Load()
	sendRequests(t, client, canceler, min(warmUp, requests))
	before := measure()
	sendRequests(t, client, canceler, requests)

	require.NoError(t, group.Err(), "a canceled request must not abort the group")
	assert.Less(t, canceler.steps.Load(), requests/10*maxSteps/2, "canceled requests must stop early")

	// The server closes the connections of its clients in the background. The slack is for short-lived tasks.
	const slack = 5
	await(t, "the earlier number of goroutines and descriptors", func() bool {
		after := measure()
		return after.goroutines <= before.goroutines+slack && after.descriptors <= before.descriptors+slack
	})
	after := measure()
	t.Logf("before: %+v, after: %+v and %d steps", before, after, canceler.steps.Load())
	assert.Less(t, after.heap, before.heap+512<<10)
}
