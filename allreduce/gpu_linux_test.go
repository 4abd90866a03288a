package allreduce_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestDeviceBuffers checks that GPU and host buffers give the same bits on every transport,
// including when only some buffers are on a GPU.
func TestDeviceBuffers(t *testing.T) {
	rnd := testenv.Rand(t)
	leak.Check(t)
	sizes := []int{0, 1, 50_003, 300_001}
	if testing.Short() {
		sizes = []int{0, 1, 300_001}
	}
	for name, driver := range sorted(drivers()) {
		for _, ranks := range []int{2, 3} {
			if testing.Short() && ranks != map[string]int{"tcp": 2, "inproc": 3}[name] {
				continue
			}
			for _, variant := range sample(rnd, 1, "none", "host", "private", "split") {
				t.Run(fmt.Sprintf("%s/P=%d/odd=%s", name, ranks, variant), func(t *testing.T) {
					c := allreduce.Config{Drivers: []transport.Driver{driver()}, Tuning: allreduce.Tuning{SubChunk: 8 << 10}}
					devices := newDevices(t, ranks)
					devices[0].NoExport = variant == "private"
					requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
						d := devices[g.Rank()]
						for _, n := range sizes {
							for _, collective := range gpuCollectives {
								for _, inPlace := range []bool{false, true} {
									x := deviceCase{collective: collective, n: n, inPlace: inPlace, host: hostBuffers(variant, g.Rank())}
									if err := x.compare(ctx, g, d); err != nil {
										return fmt.Errorf("%+v: %w", x, err)
									}
								}
							}
						}
						return nil
					}))
					onDevice := ranks > 1 && variant == "none" && name != "tcp"
					if n := devices[ranks-1].Reductions.Load(); (n > 0) != onDevice && variant != "split" {
						t.Errorf("%d reductions ran on the device; want any: %v", n, onDevice)
					}
				})
			}
		}
	}
}

// TestDeviceRandom checks random combinations of settings, collectives and buffers.
func TestDeviceRandom(t *testing.T) {
	leak.Check(t)
	rnd, rounds := testenv.Rand(t), 12
	if testing.Short() {
		rounds = 1
	}
	oneOf := func(of ...int) int { return of[rnd.IntN(len(of))] }
	collectives, types := schedule.Collectives(), []reduce.Type{reduce.Float32, reduce.BF16, reduce.F16}
	for range rounds {
		hosts := [][]int{{1}, {1, 1}, {3}, {2, 1}, {2, 2}}[rnd.IntN(5)]
		path := []string{"tcp", "direct", "staged", "host-reduce"}[rnd.IntN(4)]
		c := gpuConfig(path)
		c.Tuning.SubChunk, c.Tuning.Depth, c.Tuning.Conns = oneOf(1000, 4<<10, 64<<10, 0), rnd.IntN(4), oneOf(1, 2, 3)
		c.Tuning.RegisterThreshold, c.Tuning.CollectStats = oneOf(0, 1, -1), rnd.IntN(4) == 0
		c.Tuning.Algorithm = []string{"auto", chainWherePossible, ringWherePossible}[rnd.IntN(3)]
		if c.Tuning.Algorithm != ringWherePossible && rnd.IntN(2) == 0 {
			c = inRankOrder(c)
		}
		label := fmt.Sprintf("%v %s, %v order, %+v", hosts, path, c.ReductionOrder, c.Tuning)
		var plan []deviceCase
		for range 10 {
			plan = append(plan, deviceCase{
				collective: collectives[rnd.IntN(len(collectives))], typ: types[rnd.IntN(len(types))],
				n: oneOf(0, 1, 100, 5000, 20_000, 100_003, 400_000),
			})
		}
		a, b := newDevices(t, 4), newDevices(t, 4)
		seed := rnd.Uint64()
		requireNoErrors(t, runOnHosts(t, hosts, c, func(ctx context.Context, g *allreduce.Group) error {
			// the remaining choices differ between ranks
			rnd := rand.New(rand.NewPCG(seed, uint64(g.Rank())))
			for _, x := range plan {
				oneIn := func(n int) bool { return rnd.IntN(n) == 0 }
				x.inPlace, x.registered, x.event = oneIn(2) && !x.collective.HasPairBlocks(), oneIn(2), oneIn(2)
				x.host = [2]bool{oneIn(4), oneIn(4)}
				if err := x.compare(ctx, g, [2]*reducetest.Device{a[g.Rank()], b[g.Rank()]}[rnd.IntN(2)]); err != nil {
					return fmt.Errorf("%s: %+v: %w", label, x, err)
				}
			}
			return nil
		}))
	}
}

// TestDeviceRandomHierarchy runs the hierarchical algorithms on random hosts, first with all buffers on
// GPUs and then with some in host memory.
func TestDeviceRandomHierarchy(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	path, seed := pick(rnd, "direct", "staged", "host-reduce"), rnd.Uint64()
	configs, name := randomHierarchy(rnd, gpuConfig(path))
	t.Log(path, name)
	plan := generate(4, func() deviceCase {
		x := deviceCase{collective: pick(rnd, gpuCollectives...), typ: pick(rnd, reduce.Float32, reduce.BF16)}
		if x.n = rnd.IntN(5 * configs[0].Tuning.SubChunk); !x.collective.HasBlocks() {
			x.n *= len(configs) - 1
		}
		return x
	})
	devices := newDevices(t, len(configs))
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		rnd := rand.New(rand.NewPCG(seed, uint64(g.Rank())))
		for i, x := range plan {
			x.inPlace, x.registered, x.event = rnd.IntN(2) == 0, rnd.IntN(2) == 0, rnd.IntN(2) == 0
			if i >= len(plan)/2 {
				x.host = [2]bool{rnd.IntN(3) == 0, rnd.IntN(3) == 0}
			}
			if err := x.compare(ctx, g, devices[g.Rank()]); err != nil {
				return fmt.Errorf("%+v: %w", x, err)
			}
		}
		return nil
	}))
}

// TestDeviceEvents checks that Src is not read before WaitEvent completes, and that Dst is ready
// when DoneEvent completes.
func TestDeviceEvents(t *testing.T) {
	leak.Check(t)
	for _, name := range sample(testenv.Rand(t), 1, "tcp", "inproc", "direct", "staged") {
		for _, n := range []int{100, 10_000, 400_000} {
			devices := newDevices(t, 2)
			requireNoErrors(t, runGroup(t, 2, gpuConfig(name), func(ctx context.Context, g *allreduce.Group) error {
				d := devices[g.Rank()]
				x, err := d.Alloc(4 * n)
				if err != nil {
					return err
				}
				written, complete := make(chan struct{}), make(chan struct{})
				r := sumRequest(x)
				r.WaitEvent, r.DoneEvent = written, complete
				work, err := g.Start(ctx, r)
				if err != nil {
					return err
				}
				for range 20_000 * g.Rank() { // long enough for the other rank to read too early
					runtime.Gosched()
				}
				copy(d.Host(x), mem.Of(reducetest.Noise(g.Rank(), n)).Bytes())
				close(written)
				if err := work.Wait(ctx); err != nil {
					return err
				}
				<-complete
				if !bytes.Equal(d.Host(x), mem.Of(reducetest.SumOfNoise(2, n)).Bytes()) {
					t.Errorf("%s, %d elements: wrong sum on rank %d", name, n, g.Rank())
				}
				return nil
			}))
		}
	}
}

// TestDeviceReturnsEarly checks that a collective with a DoneEvent returns while the result is
// still being uploaded, and that the next collective does not corrupt the upload.
func TestDeviceReturnsEarly(t *testing.T) {
	leak.Check(t)
	for _, n := range []int{1000, 300_000} { // one window and several
		devices := newDevices(t, 2)
		requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			d.BlockUploads = make(chan struct{})
			var results []mem.Memory
			var complete []chan struct{}
			for round := range 2 {
				x, err := d.Alloc(4 * n)
				if err != nil {
					return err
				}
				copy(d.Host(x), mem.Of(reducetest.Noise(g.Rank()+2*round, n)).Bytes())
				results, complete = append(results, x), append(complete, make(chan struct{}))
				r := sumRequest(x)
				r.DoneEvent = complete[round]
				work, err := g.Start(ctx, r)
				if err != nil {
					return err
				}
				if round == 1 { // the second collective waits for the first one's upload
					close(d.BlockUploads)
				}
				if err := work.Wait(ctx); err != nil {
					return err
				}
			}
			for round, x := range results {
				<-complete[round]
				want := make([]float32, n)
				a, b := reducetest.Noise(2*round, n), reducetest.Noise(1+2*round, n)
				for i := range want {
					want[i] = a[i] + b[i]
				}
				if !bytes.Equal(d.Host(x), mem.Of(want).Bytes()) {
					t.Errorf("%d elements, round %d: wrong sum on rank %d", n, round, g.Rank())
				}
			}
			return nil
		}))
	}
}

// TestSlowDevice checks that any number of sub-chunks may arrive before the GPU has provided the
// rank's own input.
func TestSlowDevice(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const ranks, n = 20, 20 * 4 << 10 // one window, with 76 sub-chunks from the ring neighbor
	d := newDevices(t, 1)[0]
	d.DelayPolls = 200_000 // long enough for all of them to arrive
	for _, name := range []string{"tcp", "direct", "staged"} {
		c := gpuConfig(name)
		c.Tuning.Algorithm, c.Tuning.SubChunk, c.Tuning.Depth = "ring", 4<<10, 4
		var sums [ranks][]float32
		requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
			x := mem.Of(reducetest.Noise(g.Rank(), n))
			if g.Rank() == 0 {
				host := x.Bytes()
				var err error
				if x, err = d.Alloc(4 * n); err != nil {
					return err
				}
				copy(d.Host(x), host)
			}
			err := g.Do(ctx, sumRequest(x))
			sums[g.Rank()] = slices.Clone(mem.SliceOf[float32](d.Host(x)))
			return err
		}))
		for rank := range sums {
			if !reducetest.SameBits(sums[rank], sums[0]) {
				t.Errorf("%s: rank %d and rank 0 have different sums", name, rank)
			}
		}
	}
}

func TestDeviceSendRecv(t *testing.T) {
	leak.Check(t)
	const n = 300_000
	for _, name := range []string{"tcp", "direct", "staged"} {
		devices := newDevices(t, 2)
		requireNoErrors(t, runGroup(t, 2, gpuConfig(name), func(ctx context.Context, g *allreduce.Group) error {
			d, peer := devices[g.Rank()], 1-g.Rank()
			out, err1 := d.Alloc(4 * n)
			in, err2 := d.Alloc(4 * n)
			if err := errors.Join(err1, err2); err != nil {
				return err
			}
			copy(d.Host(out), mem.Of(reducetest.Noise(g.Rank(), n)).Bytes())
			send, recv := allreduce.SendRequest[float32](nil, peer), allreduce.RecvRequest[float32](nil, peer)
			send.Src, recv.Dst = out, in
			err := g.Do(ctx, allreduce.Batch(send, recv))
			if err == nil && !bytes.Equal(d.Host(in), mem.Of(reducetest.Noise(peer, n)).Bytes()) {
				err = fmt.Errorf("%s: received wrong data", name)
			}
			return err
		}))
	}
}

// TestGPUDirectIsZeroCopy checks that nothing is staged when the NIC and the local ranks can access
// registered GPU memory.
func TestGPUDirectIsZeroCopy(t *testing.T) {
	leak.Check(t)
	c := gpuConfig("direct")
	c.Tuning.CollectStats = true
	devices := newDevices(t, 4)
	requireNoErrors(t, runOnHosts(t, []int{2, 2}, c, func(ctx context.Context, g *allreduce.Group) error {
		d := devices[g.Rank()]
		x, err := d.Alloc(2 << 20)
		if err != nil {
			return err
		}
		defer d.Free(x)
		region, err := g.Register(x)
		if err != nil {
			return err
		}
		defer region.Close()
		if err := g.Do(ctx, sumRequest(x)); err != nil {
			return err
		}
		for i, n := range g.Stats().Bytes {
			if stage := observe.Stage(i); stage.String() == "copy" {
				assert.Zero(t, n, "rank %d: bytes copied", g.Rank())
			}
		}
		return g.Barrier(ctx)
	}))
}

// TestGPUPaths checks that every GPU path gives the same bits and reduces in the expected place,
// even if the NIC can access only some GPUs. GPUDirect RDMA must not copy through the host.
func TestGPUPaths(t *testing.T) {
	leak.Check(t)
	rnd := testenv.Rand(t)
	for _, ranks := range sample(rnd, 1, 2, 3) {
		for _, path := range sample(rnd, 1, "direct", "staged", "tcp") {
			for _, variant := range append(sample(rnd, 1, "private", "host", "split"), "none") {
				for _, algorithm := range []string{"auto", "ring", "halving-doubling"} {
					if (ranks == 2) != (algorithm == "auto") || path == "tcp" && variant != "none" {
						continue // slow and redundant
					}
					if testing.Short() && variant != "none" && algorithm == "halving-doubling" {
						continue
					}
					t.Run(fmt.Sprintf("P=%d/%s/odd=%s/%s", ranks, path, variant, algorithm), func(t *testing.T) {
						c := gpuConfig(path)
						c.Tuning.SubChunk, c.Tuning.Algorithm = 8<<10, "allreduce:"+algorithm
						if algorithm == "ring" {
							c.Tuning.Algorithm = ringWherePossible
						}
						devices := newDevices(t, ranks)
						devices[0].NoExport = variant == "private"
						requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
							return compareAll(ctx, g, devices[g.Rank()], hostBuffers(variant, g.Rank()))
						}))
						for rank, d := range devices {
							if variant == "host" && rank == 0 || variant == "split" {
								continue
							}
							onDevice := path == "staged" || path == "direct" && (variant != "private" || rank > 0)
							if n := d.Reductions.Load(); (n > 0) != onDevice {
								t.Errorf("rank %d: %d reductions ran on the device; want any: %v", rank, n, onDevice)
							}
							if n := d.HostTransferBytes.Load(); (n == 0) != (path == "direct" && onDevice) {
								t.Errorf("rank %d: %d bytes were copied between host and device", rank, n)
							}
						}
					})
				}
			}
		}
	}
}

// TestDeviceSegments checks that ranks release their peers' buffers after a message that slightly
// exceeds one segment.
func TestDeviceSegments(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	devices := newDevices(t, 2)
	requireNoErrors(t, runGroup(t, 2, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		return deviceCase{collective: schedule.AllReduce, n: (64<<20 + 4096) / 4, inPlace: true}.compare(ctx, g, devices[g.Rank()])
	}))
}

// TestDeviceHosts checks that a hierarchical AllReduce reduces on the GPUs even if the local ranks
// cannot access each other's buffers.
func TestDeviceHosts(t *testing.T) {
	rnd := testenv.Rand(t)
	leak.Check(t)
	sizes := []int{1000, 400_000, 5_000_000}
	if testing.Short() {
		sizes = sizes[:2]
	}
	for _, hosts := range sample(rnd, 1, []int{2, 2}, []int{3, 1}) {
		for _, path := range sample(rnd, 1, "direct", "tcp", "host-reduce") {
			for _, variant := range []string{"none", "private", "host"} {
				if testing.Short() && variant != "none" && hosts[1] == 1 {
					continue
				}
				t.Run(fmt.Sprintf("%v/%s/odd=%s", hosts, path, variant), func(t *testing.T) {
					c := inRankOrder(gpuConfig(path))
					devices := newDevices(t, 4)
					devices[0].NoExport = variant == "private"
					requireNoErrors(t, runOnHosts(t, hosts, c, func(ctx context.Context, g *allreduce.Group) error {
						a, err := g.Explain(sumRequest(mem.Of(make([]float32, 1<<20))))
						if err != nil || a.Algorithm != "hierarchical-ordered" {
							return fmt.Errorf("algorithm %q: %w", a.Algorithm, err)
						}
						for _, n := range sizes {
							for _, inPlace := range []bool{true, false} {
								if n > 1<<20 && (variant != "none" || inPlace) {
									continue
								}
								x := deviceCase{collective: schedule.AllReduce, n: n, inPlace: inPlace, registered: inPlace}
								x.host = hostBuffers(variant, g.Rank())
								if err := x.compare(ctx, g, devices[g.Rank()]); err != nil {
									return fmt.Errorf("%+v: %w", x, err)
								}
							}
						}
						return nil
					}))
					for rank, d := range devices {
						onDevice := path != "host-reduce" && (variant != "host" || rank > 0) &&
							(hosts[1] > 1 || rank < hosts[0] || path == "direct")
						if n := d.Reductions.Load(); (n > 0) != onDevice {
							t.Errorf("rank %d: %d reductions ran on the device; want any: %v", rank, n, onDevice)
						}
					}
				})
			}
		}
	}
}

// TestMultipleDevicesPerRank alternates between two GPUs on each rank.
func TestMultipleDevicesPerRank(t *testing.T) {
	leak.Check(t)
	for _, path := range sample(testenv.Rand(t), 1, "direct", "staged", "tcp") {
		for _, hosts := range [][]int{{1, 1}, {2, 2}} {
			a, b := newDevices(t, 4), newDevices(t, 4)
			requireNoErrors(t, runOnHosts(t, hosts, gpuConfig(path), func(ctx context.Context, g *allreduce.Group) error {
				for _, d := range []*reducetest.Device{a[g.Rank()], b[g.Rank()], a[g.Rank()]} {
					x := deviceCase{collective: schedule.AllReduce, n: 300_000}
					if err := x.compare(ctx, g, d); err != nil {
						return fmt.Errorf("%s, %v: %w", path, hosts, err)
					}
				}
				if n := b[g.Rank()].Reductions.Load(); n == 0 && (path != "tcp" || len(hosts) < g.Size()) {
					return fmt.Errorf("%s, %v: the second device ran no reductions", path, hosts)
				}
				return nil
			}))
		}
	}
}

// TestDeviceUserOperator uses the built-in sum on one rank and a user-defined operator of the same
// name on the other. The ranks must agree not to reduce on the GPU.
func TestDeviceUserOperator(t *testing.T) {
	leak.Check(t)
	userSum := reduce.Func("sum", true, func(in, inout []int32) {
		for i := range in {
			inout[i] += in[i]
		}
	})
	devices := newDevices(t, 2)
	requireNoErrors(t, runGroup(t, 2, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		d := devices[g.Rank()]
		x, err := d.Alloc(4 << 20)
		if err != nil {
			return err
		}
		v := mem.SliceOf[int32](d.Host(x))
		for i := range v {
			v[i] = int32(i)
		}
		r := sumRequest(x)
		r.Type, r.Op = reduce.Int32, []reduce.Op{reduce.Sum, userSum}[g.Rank()]
		if err := g.Do(ctx, r); err != nil {
			return err
		}
		for i := range v {
			if v[i] != int32(2*i) {
				return fmt.Errorf("element %d is %d", i, v[i])
			}
		}
		return nil
	}))
}

// TestDevicesOfOneHost checks that collectives stay on the GPUs in one step and in one or many windows,
// whether no rank, one rank or all have registered their buffers.
func TestDevicesOfOneHost(t *testing.T) {
	leak.Check(t)
	sizes := []int{1, 1000, 20_001, 1_400_001}
	if testing.Short() {
		sizes = sizes[1:3]
	}
	var cases []deviceCase
	for _, c := range schedule.Collectives() {
		for _, n := range sizes {
			if c.HasBlocks() && !c.Replicates() {
				n = (n + 2) / 3
			} else if c.Prefix() { // uses the whole staging area
				n *= 3
			}
			cases = append(cases, deviceCase{collective: c, n: n, inPlace: !c.HasPairBlocks()})
		}
	}
	devices := newDevices(t, 3)
	requireNoErrors(t, runGroup(t, 3, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		for _, registering := range []int{0, 1, 3} {
			for _, x := range cases {
				x.registered = g.Rank() < registering
				if err := x.compare(ctx, g, devices[g.Rank()]); err != nil {
					return fmt.Errorf("%+v: %w", x, err)
				}
				assert.Equal(t, allreduce.GPUInfo{PeerAccess: true}, g.Info().GPU, "%+v", x)
			}
		}
		return nil
	}))
}

// TestDeviceAllToAllV has one registered source and, in the long test, one that takes two rounds.
func TestDeviceAllToAllV(t *testing.T) {
	counts := [][]int{{5, 0, 70_000}, {3, 100, 1}, {9, 2000, 40}} // by sender and receiver
	if !testing.Short() {
		counts[2][1] = 5 << 20
	}
	devices := newDevices(t, 3)
	requireNoErrors(t, runGroup(t, 3, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		self, d := g.Rank(), devices[g.Rank()]
		r := allreduce.Request{Collective: schedule.AllToAll, Type: reduce.Float32, Counts: counts[self]}
		var input, want []float32
		for peer := range counts {
			input = append(input, reducetest.Noise(3*self+peer, counts[self][peer])...)
			want = append(want, reducetest.Noise(3*peer+self, counts[peer][self])...)
			r.RecvCounts = append(r.RecvCounts, counts[peer][self])
		}
		x, err := d.Alloc(4 * (len(input) + len(want)))
		if err == nil && self == 0 {
			_, err = g.Register(x)
		}
		if err != nil {
			return err
		}
		r.Dst, r.Src = x.Slice(0, 4*len(want)), x.Slice(4*len(want), 4*len(input))
		copy(d.Host(r.Src), mem.Of(input).Bytes())
		err = g.Do(ctx, r)
		assert.True(t, bytes.Equal(d.Host(r.Dst), mem.Of(want).Bytes()), "rank %d", self)
		assert.Equal(t, allreduce.GPUInfo{PeerAccess: true}, g.Info().GPU)
		return err
	}))
}

func TestPeerAccessHasSpans(t *testing.T) {
	c, devices := gpuConfig("inproc"), newDevices(t, 2)
	c.Tuning.CollectStats = true
	requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		x, err := devices[g.Rank()].Alloc(1000)
		if err == nil {
			err = g.Do(ctx, sumRequest(x))
		}
		if err != nil {
			return err
		}
		s := g.Stats()
		assert.True(t, g.Info().GPU.PeerAccess)
		assert.EqualValues(t, x.Len(), s.Bytes[observe.Copying])
		assert.EqualValues(t, x.Len(), s.Bytes[observe.Reducing])
		assert.True(t, slices.ContainsFunc(s.Last.Spans, func(s observe.Span) bool {
			return s.Stage == observe.Waiting && s.Peer == g.Rank()
		}), "no wait for the GPU")
		return nil
	}))
}
