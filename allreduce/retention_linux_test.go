package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// retentionSizes are lengths of a block in bytes: just above the documented limit, and enough for registrations and
// TCP workers.
var retentionSizes = []int{256<<10 + 8, 1100 << 10}

// A borrower is a rank that lends its group new buffers, and remembers them with weak pointers.
type borrower struct {
	g       *allreduce.Group
	device  *reducetest.Device
	block   int // bytes
	buffers []weak.Pointer[byte]
	kept    []any // handles and errors that a program may keep after a call
}

// buffer returns a new buffer of so many blocks.
func (b *borrower) buffer(blocks int) []byte {
	return b.track(make([]byte, blocks*b.block))
}

func (b *borrower) track(x []byte) []byte {
	b.buffers = append(b.buffers, weak.Make(&x[0]))
	return x
}

// counts returns the number of float32 values in a block for each rank, as part of a large array.
func (b *borrower) counts() []int {
	counts := make([]int, b.block/8)
	b.track(mem.Of(counts).Bytes())
	for rank := range b.g.Size() {
		counts[rank] = b.block / 4
	}
	return counts[:b.g.Size()]
}

// collective returns a float32 sum, or a collective that only moves data, on new buffers.
func (b *borrower) collective(c allreduce.Collective, inPlace bool) allreduce.Request {
	dstBlocks, srcBlocks := 1, 1
	switch c {
	case allreduce.CollectiveAllGather, allreduce.CollectiveGather:
		dstBlocks = b.g.Size()
	case allreduce.CollectiveReduceScatter, allreduce.CollectiveScatter:
		srcBlocks = b.g.Size()
	case allreduce.CollectiveAllToAll:
		dstBlocks = b.g.Size()
		srcBlocks = b.g.Size()
	}

	r := allreduce.Request{Collective: c, Type: reduce.Float32, Op: reduce.Sum}
	if !inPlace {
		r.Dst = mem.Bytes(b.buffer(dstBlocks))
		r.Src = mem.Bytes(b.buffer(srcBlocks))
		return r
	}

	r.Dst = mem.Bytes(b.buffer(max(dstBlocks, srcBlocks)))
	r.Src = r.Dst
	if dstBlocks < srcBlocks {
		r.Dst = r.Src.Slice(b.g.Rank()*b.block, b.block)
	}
	if srcBlocks < dstBlocks {
		r.Src = r.Dst.Slice(b.g.Rank()*b.block, b.block)
	}
	return r
}

func (b *borrower) sum() allreduce.Request { return b.collective(allreduce.CollectiveAllReduce, false) }

// exchange returns a batch that sends to the next rank and receives from the previous one.
func (b *borrower) exchange() allreduce.Request {
	next, previous := ringNeighbors(b.g)
	return allreduce.Batch(allreduce.SendRequest(b.buffer(1), next), allreduce.RecvRequest(b.buffer(1), previous))
}

// A requestMaker returns a request on new buffers.
type requestMaker func(b *borrower) allreduce.Request

func retentionRequests() map[string]requestMaker {
	all := map[string]requestMaker{
		"batch": (*borrower).exchange,
		"batch to self": func(b *borrower) allreduce.Request {
			return exchangeRequest(b.buffer(1), b.buffer(1), b.g.Rank())
		},
	}

	for c := allreduce.Collective(1); schedule.Collective(c).Valid(); c++ {
		all[c.String()] = func(b *borrower) allreduce.Request { return b.collective(c, false) }
		if c != allreduce.CollectiveAllToAll {
			all[c.String()+" in place"] = func(b *borrower) allreduce.Request { return b.collective(c, true) }
		}
	}

	for _, c := range []allreduce.Collective{
		allreduce.CollectiveReduceScatter, allreduce.CollectiveAllGather, allreduce.CollectiveGather,
		allreduce.CollectiveScatter, allreduce.CollectiveAllToAll,
	} {
		all[c.String()+"v"] = func(b *borrower) allreduce.Request {
			r := b.collective(c, false)
			r.Counts = b.counts()
			if c == allreduce.CollectiveAllToAll {
				r.RecvCounts = b.counts()
			}
			return r
		}
	}

	reductions := map[string]struct {
		datatype reduce.Type
		op       reduce.Op
	}{
		"widened":      {reduce.BF16, reduce.Sum},
		"narrow":       {reduce.BF16, reduce.Sum.Narrow()},
		"prescaled":    {reduce.Float32, reduce.Avg.Prescale(0.5)},
		"user-defined": {reduce.Float32, reduce.Func("add", false, addTo[float32])},
	}
	for name, reduction := range reductions {
		all["allreduce "+name] = func(b *borrower) allreduce.Request {
			r := b.sum()
			r.Type = reduction.datatype
			r.Op = reduction.op
			return r
		}
	}
	return all
}

// A retentionCall makes calls on new buffers, and returns once they have completed.
type retentionCall func(ctx context.Context, b *borrower) error

// retentionModes returns the ways to run a request.
func retentionModes(newRequest requestMaker) map[string]retentionCall {
	return map[string]retentionCall{
		"blocking":   func(ctx context.Context, b *borrower) error { return b.g.Do(ctx, newRequest(b)) },
		"started":    func(ctx context.Context, b *borrower) error { return b.overlap(ctx, newRequest, 1) },
		"overlapped": func(ctx context.Context, b *borrower) error { return b.overlap(ctx, newRequest, 3) },
		"persistent": func(ctx context.Context, b *borrower) error { return b.persist(ctx, newRequest(b)) },
	}
}

// overlap starts n requests, waits for them and keeps their handles.
func (b *borrower) overlap(ctx context.Context, newRequest requestMaker, n int) error {
	var works []*allreduce.Work
	var errs []error
	for range n {
		work, err := b.g.Start(ctx, newRequest(b))
		if err != nil {
			errs = append(errs, err)
			break
		}
		works = append(works, work)
	}

	for _, work := range works {
		errs = append(errs, work.Wait(context.WithoutCancel(ctx)))
	}
	b.kept = append(b.kept, works)
	return errors.Join(errs...)
}

// persist prepares r, runs it in both ways and closes it. It keeps the handles.
func (b *borrower) persist(ctx context.Context, r allreduce.Request) error {
	p, err := b.g.Prepare(r)
	if err != nil {
		return err
	}
	defer p.Close()
	b.kept = append(b.kept, p)

	if err := p.Run(ctx); err != nil {
		return err
	}
	work, err := p.Start(ctx)
	if err != nil {
		return err
	}
	b.kept = append(b.kept, work)
	return work.Wait(context.WithoutCancel(ctx))
}

// retentionCalls returns the calls that leave the group usable.
func retentionCalls() map[string]retentionCall {
	all := map[string]retentionCall{
		"send and recv": func(ctx context.Context, b *borrower) error {
			return b.relay(ctx, func(peer int) error { return allreduce.Recv(ctx, b.g, b.buffer(1), peer) })
		},
		"recvupto": func(ctx context.Context, b *borrower) error {
			return b.relay(ctx, func(int) error {
				_, err := allreduce.RecvUpTo(ctx, b.g, b.buffer(2), allreduce.AnySource, allreduce.AnyTag)
				return err
			})
		},
		"recvnew": func(ctx context.Context, b *borrower) error {
			return b.relay(ctx, func(peer int) error {
				x, _, err := allreduce.RecvNew[byte](ctx, b.g, b.block, peer, 0)
				if err == nil {
					b.track(x)
				}
				return err
			})
		},
		"short message into a large buffer": func(ctx context.Context, b *borrower) error {
			next, previous := ringNeighbors(b.g)
			if err := allreduce.Send(ctx, b.g, []byte{1}, next); err != nil {
				return err
			}
			_, err := allreduce.RecvUpTo(ctx, b.g, b.buffer(1), previous, 0)
			return err
		},
		"withdrawn recv": func(ctx context.Context, b *borrower) error {
			err := allreduce.Recv(alreadyCanceled(ctx), b.g, b.buffer(1), allreduce.AnySource)
			return expectError(err, allreduce.ErrWithdrawn)
		},
		"canceled recv": func(ctx context.Context, b *borrower) error {
			work, err := b.g.Start(ctx, allreduce.RecvRequest(b.buffer(1), 0))
			if err != nil {
				return err
			}
			b.kept = append(b.kept, work)
			work.Cancel()
			return expectError(work.Wait(ctx), allreduce.ErrWithdrawn)
		},
		"invalid": func(ctx context.Context, b *borrower) error {
			const root = -1
			err := allreduce.GatherV(ctx, b.g, b.buffer(1), b.buffer(1), b.counts(), root)
			return expectError(err, allreduce.ErrInvalid)
		},
		"registered": func(ctx context.Context, b *borrower) error {
			x := b.buffer(1)
			registration, err := allreduce.RegisterSlice(b.g, x)
			if err != nil {
				return err
			}
			defer registration.Close()
			return allreduce.AllReduce(ctx, b.g, x, reduce.Max)
		},
		"through a GPU": func(ctx context.Context, b *borrower) error {
			onDevice, err := b.device.Alloc(b.block)
			if err != nil {
				return err
			}

			upload, download := b.sum(), b.sum()
			upload.Dst = onDevice
			download.Src = onDevice
			return errors.Join(b.g.Do(ctx, upload), b.g.Do(ctx, download))
		},
		"broadcastbytes": func(ctx context.Context, b *borrower) error {
			x, err := allreduce.BroadcastBytes(ctx, b.g, b.buffer(1), 0)
			if err == nil {
				b.track(x)
			}
			return err
		},
		"exchange": func(ctx context.Context, b *borrower) error {
			parts := make([][]byte, b.g.Size())
			parts[0] = b.buffer(1)
			results, err := allreduce.Exchange(ctx, b.g, parts)
			if err == nil && b.g.Rank() == 0 {
				b.track(results[0])
			}
			return err
		},
		"allgatherbytes": func(ctx context.Context, b *borrower) error {
			values, err := allreduce.AllGatherBytes(ctx, b.g, b.buffer(1))
			if err == nil {
				b.track(values[0])
			}
			return err
		},
	}

	for request, newRequest := range retentionRequests() {
		for mode, call := range retentionModes(newRequest) {
			all[request+", "+mode] = call
		}
	}
	return all
}

// relay sends a message along the ranks with blocking calls.
func (b *borrower) relay(ctx context.Context, receive func(peer int) error) error {
	rank := b.g.Rank()
	if rank > 0 {
		if err := receive(rank - 1); err != nil {
			return err
		}
	}
	if rank == b.g.Size()-1 {
		return nil
	}
	return allreduce.Send(ctx, b.g, b.buffer(1), rank+1)
}

func expectError(err, want error) error {
	if !errors.Is(err, want) {
		return fmt.Errorf("got the error %v, want %q", err, want)
	}
	return nil
}

// failingCalls returns calls that abort the group. Those that succeed on a rank are repeated.
func failingCalls() map[string]retentionCall {
	all := map[string]retentionCall{}
	for request, newRequest := range map[string]requestMaker{"allreduce": (*borrower).sum, "batch": (*borrower).exchange} {
		for mode, call := range retentionModes(newRequest) {
			all[request+", "+mode+", mismatched"] = func(ctx context.Context, b *borrower) error {
				b.block += 4 * b.g.Rank()
				return b.repeat(ctx, call)
			}
			all[request+", "+mode+", canceled"] = func(ctx context.Context, b *borrower) error {
				return b.cancelSoon(ctx, call)
			}
		}
	}
	return all
}

// repeat makes call until the group is aborted.
func (b *borrower) repeat(ctx context.Context, call retentionCall) error {
	for {
		if err := call(ctx, b); err != nil {
			b.kept = append(b.kept, err)
			if errors.As(err, new(*allreduce.RankError)) {
				return nil
			}
			return err
		}
	}
}

// cancelSoon repeats call. After the first time, rank 0 cancels it at an arbitrary point.
func (b *borrower) cancelSoon(ctx context.Context, call retentionCall) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	return b.repeat(ctx, func(ctx context.Context, b *borrower) error {
		err := call(ctx, b)
		if b.g.Rank() == 0 {
			time.AfterFunc(time.Millisecond, cancel)
		}
		return err
	})
}

// retentionLayouts returns the configurations of a group for each transport and placement.
func retentionLayouts(rnd *rand.Rand) map[string]func() []allreduce.Config {
	observed := allreduce.Config{Observer: new(observe.StatsCollector)}
	all := map[string]func() []allreduce.Config{
		"one rank":      func() []allreduce.Config { return sameConfigs(1, allreduce.Config{}) },
		"tls":           func() []allreduce.Config { return sameConfigs(3, withSpareCPUs(0)) },
		"tcp workers":   func() []allreduce.Config { return sameConfigs(2, withSpareCPUs(2)) },
		"two tcp ranks": func() []allreduce.Config { return sameConfigs(2, using(tcpDriver())) },
		"two shm ranks": func() []allreduce.Config { return sameConfigs(2, using(shmDriver())) },
		"inproc hosts":  func() []allreduce.Config { return hostConfigs([]int{0, 0, 1, 1}, observed) },
		"pinning":       func() []allreduce.Config { return sameConfigs(3, using(withPinning(tcpDriver()))) },
		"network":       func() []allreduce.Config { return sameConfigs(3, using(virtualNetwork())) },
		"rank order":    func() []allreduce.Config { return shmHostConfigs([]int{0, 0, 1}, inRankOrder(allreduce.Config{})) },
	}
	for name, topology := range topologies() {
		all[name] = func() []allreduce.Config { return topology(4, allreduce.Config{}) }
	}

	selected := withAlgorithm(allreduce.Config{}, selectionOf(rnd.IntN(selections)))
	all["selected algorithms"] = func() []allreduce.Config { return shmHostConfigs([]int{0, 0, 1, 1}, selected) }
	return all
}

// TestLargeBuffersAreCollected checks that nothing refers to a large buffer once its call has returned on all ranks.
func TestLargeBuffersAreCollected(t *testing.T) {
	rnd := testenv.Rand(t)
	calls := retentionCalls()
	failing := failingCalls()

	for name, layout := range sampleMap(rnd, 2, retentionLayouts(rnd)) {
		t.Run(name, func(t *testing.T) {
			devices := newDevices(t, len(layout()))
			groups := joinLayout(t, layout())
			others := testenv.Choose(rnd, costlyIterations(3, 30), slices.Sorted(maps.Keys(calls)))
			for _, name := range append(others, "allreduce, blocking", "allreduce, persistent", "invalid") {
				checkCollected(t, groups, devices, name, calls[name], pick(rnd, retentionSizes...))
			}
			if len(groups) == 1 {
				return
			}

			for _, name := range testenv.Choose(rnd, costlyIterations(1, 4), slices.Sorted(maps.Keys(failing))) {
				t.Run(name, func(t *testing.T) {
					checkCollected(t, joinLayout(t, layout()), devices, name, failing[name], pick(rnd, retentionSizes...))
				})
			}
		})
	}
}

func joinLayout(t *testing.T, configs []allreduce.Config) []*allreduce.Group {
	attachStore(configs)
	return joinGroups(t, configs)
}

// checkCollected makes call on all ranks, and checks that the garbage collector then frees its buffers.
func checkCollected(t *testing.T, groups []*allreduce.Group, devices []*reducetest.Device, name string, call retentionCall, block int) {
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()

	borrowers := make([]borrower, len(groups))
	errs := concurrently(len(groups), func(rank int) error {
		borrowers[rank] = borrower{g: groups[rank], device: devices[rank], block: block}
		return call(ctx, &borrowers[rank])
	})
	if errors.Is(errs[0], allreduce.ErrNotSupported) { // by the selected algorithm
		return
	}
	require.NoError(t, errors.Join(errs...), "%s with blocks of %d bytes", name, block)

	runtime.GC()
	for rank, b := range borrowers {
		for i, buffer := range b.buffers {
			assert.True(t, buffer.Value() == nil, "%s with blocks of %d bytes: buffer %d of rank %d is reachable", name, block, i, rank)
		}
	}
	runtime.KeepAlive(borrowers)
}

// The parts of an array are small enough to stay bound, as the buckets of a gradient often are.
func TestArrayOfSmallBuffersIsCollected(t *testing.T) {
	t.Run("idle", func(t *testing.T) {
		allreducetest.Run(t, 2, func(ctx context.Context, g *allreduce.Group) error {
			return checkArrayIsCollected(ctx, t, g, func() error { return nil })
		})
	})

	// A blocking call also goes through the queue if the worker has yet to notice that it is empty. Here, that of rank 0
	// has to wait for a barrier, which rank 1 enters only afterward.
	t.Run("queued", func(t *testing.T) {
		hook := &queueHook{queued: make(chan struct{})}
		c := using(tcpDriver())
		testhook.Install(&c, hook)

		requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
			return checkArrayIsCollected(ctx, t, g, func() error {
				if g.Rank() == 0 {
					_, err := g.Start(ctx, allreduce.BarrierRequest())
					hook.armed.Store(true)
					return err
				}

				select {
				case <-hook.queued:
				case <-ctx.Done():
				}
				return g.Barrier(ctx)
			})
		}))
	})
}

// A queueHook closes queued when the first collective enters a queue after armed has been set.
type queueHook struct {
	armed  atomic.Bool
	queued chan struct{}
}

func (h *queueHook) Opened(observe.Group, io.Closer, func() error) testhook.Group { return h }

func (*queueHook) Calling(bool) error { return nil }
func (*queueHook) Waiting()           {}
func (*queueHook) Agreed()            {}

func (h *queueHook) Queued() {
	if h.armed.Swap(false) {
		close(h.queued)
	}
}

// checkArrayIsCollected starts a sum of each part of an array and waits for them. It then calls between, and ends with
// a blocking sum.
func checkArrayIsCollected(ctx context.Context, t *testing.T, g *allreduce.Group, between func() error) error {
	const parts, partLen = 64, 1000
	array := make([]float32, parts*partLen)
	pointer := weak.Make(&array[0])

	var works []*allreduce.Work
	for part := range slices.Chunk(array, partLen) {
		w, err := g.Start(ctx, allreduce.AllReduceRequest(part, part, reduce.Sum))
		if err != nil {
			return err
		}
		works = append(works, w)
	}
	for _, w := range works {
		if err := w.Wait(ctx); err != nil {
			return err
		}
	}

	if err := between(); err != nil {
		return err
	}
	if err := allreduce.AllReduce(ctx, g, array[:partLen], reduce.Sum); err != nil {
		return err
	}

	// A local peer may still be finishing the call.
	if err := g.Barrier(ctx); err != nil {
		return err
	}
	runtime.GC()
	assert.Nil(t, pointer.Value(), "rank %d", g.Rank())
	return nil
}
