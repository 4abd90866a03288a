package allreduce_test

import (
	"context"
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
)

// TestDeviceBuffers checks that GPU and host buffers give the same bits on every transport,
// including when only some buffers are on a GPU.
func TestDeviceBuffers(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	leak.Check(t)
	sizes := []int{0, 1, 50_003, 300_001}
	if !testenv.Exhaustive() {
		sizes = []int{0, 1, 300_001}
	}

	sampledRanks := map[string]int{"tcp": 2, "inproc": 3} // and shm is skipped
	for name, driver := range sorted(drivers()) {
		for _, ranks := range []int{2, 3} {
			if !testenv.Exhaustive() && ranks != sampledRanks[name] {
				continue
			}
			for _, odd := range testenv.Sample(rnd, 1, []oddity{noOddity, hostRank0, privateRank0, hostDst}) {
				t.Run(fmt.Sprintf("%s/P=%d/odd=%s", name, ranks, odd), func(t *testing.T) {
					c := using(driver())
					c.Tuning.SubChunk = 8 << 10
					devices := odd.newDevices(t, ranks)
					requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
						cases := casesOfSizes(sizes, odd.hostBuffers(g.Rank()))
						return compareCases(ctx, g, devices[g.Rank()], cases...)
					}))

					// The GPUs reduce only with peer access, which needs shared memory and all ranks' GPUs.
					peerAccess := name != "tcp" && odd == noOddity
					if odd != hostDst {
						assertReducedOnDevice(t, devices[ranks-1], peerAccess)
					}
				})
			}
		}
	}
}

// casesOfSizes returns gpuCollectives in each size, in place and out of place.
func casesOfSizes(sizes []int, host hostBuffers) []deviceCase {
	var cases []deviceCase
	for _, n := range sizes {
		for _, collective := range gpuCollectives {
			for _, inPlace := range []bool{false, true} {
				cases = append(cases, deviceCase{collective: collective, n: n, inPlace: inPlace, host: host})
			}
		}
	}
	return cases
}

// TestDeviceRandom checks random combinations of settings, collectives and buffers.
func TestDeviceRandom(t *testing.T) {
	leak.Check(t)
	rnd := testenv.Rand(t)
	for range costlyIterations(1, 12) {
		hosts := pick(rnd, []int{1}, []int{1, 1}, []int{3}, []int{2, 1}, []int{2, 2})
		path := pick(rnd, "tcp", "direct", "staged", "host-reduce")
		c := withRandomTuning(rnd, gpuConfig(path))
		label := fmt.Sprintf("%v %s, %v order, %+v", hosts, path, c.ReductionOrder, c.Tuning)
		cases := generate(10, func() deviceCase {
			return deviceCase{
				collective: pick(rnd, schedule.Collectives()...),
				typ:        pick(rnd, reduce.Float32, reduce.BF16, reduce.F16),
				n:          pick(rnd, 0, 1, 100, 5000, 20_000, 100_003, 400_000),
			}
		})
		firstGPUs := newDevices(t, 4)
		secondGPUs := newDevices(t, 4)
		if oneIn(rnd, 2) {
			c.Device = firstGPUs[0]
			label += ", coarse"
		}
		seed := rnd.Uint64()

		requireNoErrors(t, runOnHosts(t, hosts, c, func(ctx context.Context, g *allreduce.Group) error {
			rnd := rankRand(seed, g.Rank()) // the remaining choices differ between ranks
			for _, x := range cases {
				x.inPlace = oneIn(rnd, 2) && !x.collective.HasPairBlocks()
				x.registered = oneIn(rnd, 2)
				x.event = oneIn(rnd, 2)
				x.host = hostBuffers{src: oneIn(rnd, 4), dst: oneIn(rnd, 4)}
				d := pick(rnd, firstGPUs[g.Rank()], secondGPUs[g.Rank()])
				if err := compareCases(ctx, g, d, x); err != nil {
					return fmt.Errorf("%s: %w", label, err)
				}
			}
			return nil
		}))
	}
}

func withRandomTuning(rnd *rand.Rand, c allreduce.Config) allreduce.Config {
	c.Tuning.SubChunk = pick(rnd, 1000, 4<<10, 64<<10, 0)
	c.Tuning.Depth = pick(rnd, 0, 1, 2, 3)
	c.Tuning.Conns = pick(rnd, 1, 2, 3)
	c.Tuning.RegisterThreshold = pick(rnd, 0, 1, -1)
	if oneIn(rnd, 4) {
		c.Observer = new(observe.StatsCollector)
	}
	c.Tuning.Algorithm = pick(rnd, "auto", chainWherePossible, ringWherePossible)

	allowsRankOrder := c.Tuning.Algorithm != ringWherePossible
	if allowsRankOrder && oneIn(rnd, 2) {
		c = inRankOrder(c)
	}
	return c
}

// TestDeviceRandomHierarchy runs the hierarchical algorithms on random hosts.
func TestDeviceRandomHierarchy(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	path := pick(rnd, "direct", "staged", "host-reduce")
	configs, description := randomHierarchy(rnd, gpuConfig(path))
	t.Log(path, description)

	collectives := generate(4, func() schedule.Collective { return pick(rnd, gpuCollectives...) })
	compareOnHosts(t, rnd, nil, configs, collectives)
}

// TestDeviceLocalRoutes runs every collective on random hosts, with one of its algorithms.
func TestDeviceLocalRoutes(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	path := pick(rnd, "direct", "staged", "host-reduce")
	configs, description := randomRoutes(rnd, gpuConfig(path), rnd.IntN(selections))
	t.Log(path, description)

	collectives := schedule.Collectives()
	shuffle(rnd, collectives)
	compareOnHosts(t, rnd, nil, configs, collectives)
}

// TestDeviceSites runs the plans that follow sites on GPU buffers, whose results wait in scratch memory.
func TestDeviceSites(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	path := pick(rnd, "direct", "staged", "host-reduce")
	places, configs, description := randomSites(rnd, gpuConfig(path))
	t.Log(path, description)

	collectives := []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather}
	compareOnHosts(t, rnd, places, configs, slices.Repeat(collectives, 2))
}

// compareOnHosts compares random cases of the collectives with their results in host memory. places
// is as for runRanksAt.
func compareOnHosts(t *testing.T, rnd *rand.Rand, places []string, configs []allreduce.Config, collectives []schedule.Collective) {
	seed := rnd.Uint64()
	var cases []deviceCase
	for _, collective := range collectives {
		x := deviceCase{
			collective: collective,
			typ:        pick(rnd, reduce.Float32, reduce.BF16),
			n:          rnd.IntN(5 * configs[0].Tuning.SubChunk),
		}
		if !x.collective.HasBlocks() { // about as large as the blocks of all ranks
			x.n *= len(configs) - 1
		}
		if collective.Reduces() && oneIn(rnd, 3) {
			x.op = new(reduce.Avg.Quantized())
		}
		cases = append(cases, x)
	}

	devices := newDevices(t, len(configs))
	if oneIn(rnd, 2) { // one rank is enough to make the sub-chunks of all ranks coarse
		configs[0].Device = devices[0]
	}
	requireNoErrors(t, runRanksAt(t, places, configs, func(ctx context.Context, g *allreduce.Group) error {
		return compareWithRandomBuffers(ctx, g, devices[g.Rank()], seed, cases)
	}))
}

// compareWithRandomBuffers is like compareCases, but each rank draws its own kinds of buffers. In the first half of
// the cases, all buffers are on GPUs.
func compareWithRandomBuffers(ctx context.Context, g *allreduce.Group, d *reducetest.Device, seed uint64, cases []deviceCase) error {
	rnd := rankRand(seed, g.Rank())
	for i, x := range cases {
		x.inPlace = oneIn(rnd, 2)
		x.registered = oneIn(rnd, 2)
		x.event = oneIn(rnd, 2)
		if i >= len(cases)/2 {
			x.host = hostBuffers{src: oneIn(rnd, 3), dst: oneIn(rnd, 3)}
		}
		if err := compareCases(ctx, g, d, x); err != nil {
			return err
		}
	}
	return nil
}

// TestDeviceQuantizedSums compares quantized sums on random hosts with those in host memory.
func TestDeviceQuantizedSums(t *testing.T) {
	leak.Check(t)
	rnd := testenv.Rand(t)
	for _, path := range []string{"staged", "direct"} {
		hosts := pick(rnd, []int{1, 1}, []int{1, 1, 1}, []int{2, 1}, []int{2, 2}, []int{3, 2})
		c := withRandomTuning(rnd, gpuConfig(path))
		if oneIn(rnd, 2) { // each sub-chunk is one block, which the last one may have no room for
			c.Tuning.SubChunk = 64
		}
		label := fmt.Sprintf("%v %s, %v order, %+v", hosts, path, c.ReductionOrder, c.Tuning)
		devices := newDevices(t, total(hosts))
		if oneIn(rnd, 2) {
			c.Device = devices[0]
		}
		cases := generate(6, func() deviceCase {
			call := randomQuantizedCall(rnd, len(devices))
			n := call.counts[0] + pick(rnd, 0, 1<<16) // short calls may run as steps on the host
			return deviceCase{collective: schedule.Collective(call.collective), typ: call.typ, op: &call.op, n: n}
		})
		seed := rnd.Uint64()

		requireNoErrors(t, runOnHosts(t, hosts, c, func(ctx context.Context, g *allreduce.Group) error {
			if err := compareWithRandomBuffers(ctx, g, devices[g.Rank()], seed, cases); err != nil {
				return fmt.Errorf("%s: %w", label, err)
			}
			return nil
		}))
	}
}

// TestDeviceCopiesOnlyQuantizedBytes checks that no value crosses PCIe in its full width.
func TestDeviceCopiesOnlyQuantizedBytes(t *testing.T) {
	const (
		blocks = 8 << 20 / (4 * reduce.BlockElements) // the fewest for which that is the default
		ranks  = 2
	)
	x := deviceCase{collective: schedule.AllReduce, op: new(reduce.Sum.Quantized()), n: blocks * reduce.BlockElements}

	// Each rank sends half of its input and half of the result, and receives as much.
	for path, want := range map[string]int{"tcp": 2 * blocks * reduce.Int8Block.Size(), "direct": 0} {
		devices := newDevices(t, ranks)
		requireNoErrors(t, runGroup(t, ranks, gpuConfig(path), func(ctx context.Context, g *allreduce.Group) error {
			return compareCases(ctx, g, devices[g.Rank()], x)
		}))
		for _, d := range devices {
			assert.EqualValues(t, want, d.HostTransferBytes.Load(), path)
		}
	}
}

// TestLongReductionsRunOnTheDevice checks the default path if the transport cannot access the device. A reduction on the host
// would need a copy of the whole buffer for a type that it converts.
func TestLongReductionsRunOnTheDevice(t *testing.T) {
	const long = 8 << 20 // bytes
	devices := newDevices(t, 2)

	requireNoErrors(t, runGroup(t, 2, gpuConfig("tcp"), func(ctx context.Context, g *allreduce.Group) error {
		x, err := devices[g.Rank()].Alloc(long)
		if err != nil {
			return err
		}
		half := x.Slice(g.Rank()*long/2, long/2)
		shorter := x.Slice(0, long-4)

		for _, c := range []struct {
			request allreduce.Request
			want    string
		}{
			{sumRequest(x), "staged"},
			{sumRequest(shorter), "hosted"},
			{allreduce.Request{Collective: allreduce.CollectiveReduceScatter, Type: reduce.BF16, Op: reduce.Sum, Dst: half, Src: x}, "staged"},
			{allreduce.Request{Collective: allreduce.CollectiveBroadcast, Type: reduce.Uint8, Dst: x, Src: x}, "hosted"},
		} {
			if err := g.Do(ctx, c.request); err != nil {
				return err
			}
			assert.Equal(t, c.want, g.Info().GPU.Path, "%v of %d bytes", c.request.Collective, c.request.Src.Len())
		}
		return nil
	}))
}

// TestDeviceConversions checks that the reductions that convert their own operands give the bits of the
// CPU, with a different prescale factor on each rank.
func TestDeviceConversions(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	reductions := []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce, schedule.Scan}

	for _, algorithm := range []string{"allreduce:hierarchical,reduce:hierarchical,scan:chain", ringWherePossible} {
		c := gpuConfig("direct")
		c.Tuning.Algorithm = algorithm
		c.Tuning.SubChunk = 16 << 10
		devices := newDevices(t, 5)

		requireNoErrors(t, runOnHosts(t, []int{3, 2}, c, func(ctx context.Context, g *allreduce.Group) error {
			factor := 0.3 + float64(g.Rank())
			variants := []deviceCase{
				{typ: reduce.BF16, op: new(reduce.Avg.Prescale(factor)), inPlace: true, registered: true},
				{typ: reduce.F16, op: new(reduce.Sum.Narrow().Prescale(factor / 1024))},
				{typ: reduce.Float32, op: new(reduce.Avg.Wide()), inPlace: true},
			}
			for _, x := range variants {
				for _, x.collective = range reductions {
					x.n = 40_003
					if err := compareCases(ctx, g, devices[g.Rank()], x); err != nil {
						return fmt.Errorf("%s, %v: %w", algorithm, x.op, err)
					}
				}
			}
			return nil
		}))
		assertReducedOnDevice(t, devices[0], true)
	}
}

// TestDeviceEvents checks that Src is not read before WaitEvent completes, and that Dst is ready
// when DoneEvent completes.
func TestDeviceEvents(t *testing.T) {
	leak.Check(t)
	for _, name := range sample(testenv.Rand(t), 1, []string{"tcp", "inproc", "direct", "staged"}) {
		for _, n := range []int{100, 10_000, 400_000} {
			devices := newDevices(t, 2)
			requireNoErrors(t, runGroup(t, 2, gpuConfig(name), func(ctx context.Context, g *allreduce.Group) error {
				d := devices[g.Rank()]
				x, err := d.Alloc(4 * n)
				if err != nil {
					return err
				}

				written := make(chan struct{})
				complete := make(chan struct{})
				r := sumRequest(x)
				r.WaitEvent = written
				r.DoneEvent = complete
				work, err := g.Start(ctx, r)
				if err != nil {
					return err
				}

				// Rank 1 is late, which gives rank 0 time to read its buffer too early.
				if g.Rank() == 1 {
					for range 20_000 {
						runtime.Gosched()
					}
				}
				upload(d, x, reducetest.Noise(g.Rank(), n))
				close(written)

				if err := work.Wait(ctx); err != nil {
					return err
				}
				<-complete
				assert.True(t, holds(d, x, reducetest.SumOfNoise(2, n)), "%s, %d elements: wrong sum on rank %d", name, n, g.Rank())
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
		input := func(round, rank int) []float32 { return reducetest.Noise(2*round+rank, n) }
		devices := newDevices(t, 2)

		configs := []allreduce.Config{using(tcpDriver()), using(tcpDriver())}
		configs[1].Observer = new(observe.Trace) // spans must not make it wait
		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			d.BlockUploads = make(chan struct{})

			var results [2]mem.Memory // by round
			var complete [2]chan struct{}
			for round := range results {
				x, err := allocWith(d, input(round, g.Rank()))
				if err != nil {
					return err
				}
				results[round] = x
				complete[round] = make(chan struct{})

				r := sumRequest(x)
				r.DoneEvent = complete[round]
				work, err := g.Start(ctx, r)
				if err != nil {
					return err
				}

				// The first Wait returns although the upload is blocked. The second collective waits for that
				// upload.
				if round == 1 {
					close(d.BlockUploads)
				}
				if err := work.Wait(ctx); err != nil {
					return err
				}
			}

			for round, x := range results {
				<-complete[round]
				want := input(round, 0)
				addTo(input(round, 1), want)
				assert.True(t, holds(d, x, want), "%d elements, round %d: wrong sum on rank %d", n, round, g.Rank())
			}
			return nil
		}))
	}
}

// TestSlowDevice checks that any number of sub-chunks may arrive before the GPU has provided the
// rank's own input. Only rank 0 has a GPU.
func TestSlowDevice(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	// A chunk has 16 KiB, or 4 sub-chunks. That makes one window, in which the ring neighbor sends
	// (ranks-1) × 4 = 76 sub-chunks to be reduced.
	const ranks, chunk = 20, 4 << 10
	const n = ranks * chunk
	d := newDevices(t, 1)[0]
	d.DelayPolls = 10_000 // long enough for all of them to arrive, since the other ranks run between polls

	for _, name := range []string{"tcp", "direct", "staged"} {
		c := withAlgorithm(gpuConfig(name), "ring")
		c.Tuning.SubChunk = 4 << 10
		c.Tuning.Depth = 4

		var sums [ranks][]float32
		requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
			input := reducetest.Noise(g.Rank(), n)
			x := mem.Of(input)
			if g.Rank() == 0 {
				onDevice, err := allocWith(d, input)
				if err != nil {
					return err
				}
				x = onDevice
			}

			err := g.Do(ctx, sumRequest(x))
			sums[g.Rank()] = slices.Clone(mem.SliceOf[float32](d.Host(x)))
			return err
		}))

		for rank, sum := range sums {
			assert.True(t, reducetest.SameBits(sum, sums[0]), "%s: rank %d and rank 0 have different sums", name, rank)
		}
	}
}

func TestDeviceSendRecv(t *testing.T) {
	leak.Check(t)
	const n = 300_000
	for _, name := range []string{"tcp", "direct", "staged"} {
		devices := newDevices(t, 2)
		requireNoErrors(t, runGroup(t, 2, gpuConfig(name), func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			out, err := allocWith(d, reducetest.Noise(g.Rank(), n))
			if err != nil {
				return err
			}
			in, err := d.Alloc(4 * n)
			if err != nil {
				return err
			}

			peer := 1 - g.Rank()
			send := allreduce.SendRequest[float32](nil, peer)
			send.Src = out
			recv := allreduce.RecvRequest[float32](nil, peer)
			recv.Dst = in
			if err := g.Do(ctx, allreduce.Batch(send, recv)); err != nil {
				return err
			}

			assert.True(t, holds(d, in, reducetest.Noise(peer, n)), "%s: received wrong data", name)
			return nil
		}))
	}
}

// TestGPUDirectIsZeroCopy checks that nothing is staged when the NIC and the local ranks can access
// registered GPU memory.
func TestGPUDirectIsZeroCopy(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	c := gpuConfig("direct")
	var collector observe.StatsCollector
	c.Observer = &collector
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
		assert.Zero(t, collector.Take(g.Name(), g.Rank()).Bytes[observe.Copying], "rank %d: bytes copied", g.Rank())
		return g.Barrier(ctx)
	}))
}

// TestGPUPaths checks that every GPU path gives the same bits and reduces in the expected place,
// even if the NIC can access only some GPUs. GPUDirect RDMA must not copy through the host.
func TestGPUPaths(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	rnd := testenv.Rand(t)

	// Other combinations, like those skipped below, would be slow and redundant.
	algorithmsByRanks := map[int][]string{2: {"auto"}, 3: {"ring", "halving-doubling"}}

	for _, ranks := range testenv.Sample(rnd, 1, []int{2, 3}) {
		for _, path := range sample(rnd, 1, []string{"direct", "staged", "tcp"}) {
			oddities := testenv.Sample(rnd, 1, []oddity{privateRank0, hostRank0, hostDst})
			for _, odd := range append(oddities, noOddity) {
				for _, algorithm := range algorithmsByRanks[ranks] {
					skipOddities := path == "tcp" || !testenv.Exhaustive() && algorithm == "halving-doubling"
					if skipOddities && odd != noOddity {
						continue
					}
					t.Run(fmt.Sprintf("P=%d/%s/odd=%s/%s", ranks, path, odd, algorithm), func(t *testing.T) {
						checkGPUPath(t, ranks, path, odd, algorithm)
					})
				}
			}
		}
	}
}

func checkGPUPath(t *testing.T, ranks int, path string, odd oddity, algorithm string) {
	c := withAlgorithm(gpuConfig(path), "allreduce:"+algorithm)
	if algorithm == "ring" {
		c.Tuning.Algorithm = ringWherePossible
	}
	c.Tuning.SubChunk = 8 << 10
	n := 100_003
	if !testenv.Exhaustive() {
		n /= 4
	}

	devices := odd.newDevices(t, ranks)
	requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		for _, unregistered := range casesOfSizes([]int{n}, odd.hostBuffers(g.Rank())) {
			registered := unregistered
			registered.registered = true
			if err := compareCases(ctx, g, devices[g.Rank()], unregistered, registered); err != nil {
				return err
			}
		}
		return nil
	}))

	for rank, d := range devices {
		if host := odd.hostBuffers(rank); host.src || host.dst {
			continue
		}

		// A rank whose GPU the NIC cannot access falls back to HostReduction, unless it asked for staging.
		private := odd == privateRank0 && rank == 0
		direct := path == "direct" && !private
		assertReducedOnDevice(t, d, direct || path == "staged")

		copied := d.HostTransferBytes.Load()
		if direct {
			assert.Zero(t, copied, "rank %d: bytes copied between host and device", rank)
		} else {
			assert.NotZero(t, copied, "rank %d: bytes copied between host and device", rank)
		}
	}
}

// TestDeviceSegments checks that ranks release their peers' buffers after a message that slightly
// exceeds one segment.
func TestDeviceSegments(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const segment = 64 << 20 // bytes
	x := deviceCase{collective: schedule.AllReduce, n: (segment + 4096) / 4, inPlace: true}

	devices := newDevices(t, 2)
	requireNoErrors(t, runGroup(t, 2, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		return x.compare(ctx, g, devices[g.Rank()])
	}))
}

// TestDeviceHosts checks that a hierarchical AllReduce reduces on the GPUs even if the local ranks
// cannot access each other's buffers.
func TestDeviceHosts(t *testing.T) {
	rnd := testenv.Rand(t)
	leak.Check(t)
	for _, hosts := range testenv.Sample(rnd, 1, [][]int{{2, 2}, {3, 1}}) {
		for _, path := range sample(rnd, 1, []string{"direct", "tcp", "host-reduce"}) {
			for _, odd := range []oddity{noOddity, privateRank0, hostRank0} {
				if !testenv.Exhaustive() && odd != noOddity && hosts[1] == 1 {
					continue
				}
				t.Run(fmt.Sprintf("%v/%s/odd=%s", hosts, path, odd), func(t *testing.T) {
					checkDeviceHosts(t, hosts, path, odd)
				})
			}
		}
	}
}

func checkDeviceHosts(t *testing.T, hosts []int, path string, odd oddity) {
	var cases []deviceCase
	for _, n := range []int{1000, 400_000} {
		cases = append(cases,
			deviceCase{collective: schedule.AllReduce, n: n, inPlace: true, registered: true},
			deviceCase{collective: schedule.AllReduce, n: n})
	}
	if testenv.Exhaustive() && odd == noOddity {
		cases = append(cases, deviceCase{collective: schedule.AllReduce, n: 5_000_000})
	}

	devices := odd.newDevices(t, 4)
	requireNoErrors(t, runOnHosts(t, hosts, inRankOrder(gpuConfig(path)), func(ctx context.Context, g *allreduce.Group) error {
		choice, err := g.Explain(sumRequest(mem.Of(make([]float32, 1<<20))))
		if err != nil {
			return err
		}
		assert.Equal(t, "hierarchical-ordered", choice.Algorithm)

		for _, x := range cases {
			x.host = odd.hostBuffers(g.Rank())
			if err := compareCases(ctx, g, devices[g.Rank()], x); err != nil {
				return err
			}
		}
		return nil
	}))

	// Without GPUDirect RDMA, all ranks fall back to HostStaging, which reduces on the GPU.
	for rank, d := range devices {
		usesGPU := odd != hostRank0 || rank > 0
		assertReducedOnDevice(t, d, usesGPU && path != "host-reduce")
	}
}

// TestMultipleDevicesPerRank alternates between two GPUs on each rank.
func TestMultipleDevicesPerRank(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	x := deviceCase{collective: schedule.AllReduce, n: 300_000}
	for _, path := range testenv.Sample(testenv.Rand(t), 1, []string{"direct", "staged", "tcp"}) {
		for _, hosts := range [][]int{{1, 1}, {2, 2}} {
			firstGPUs := newDevices(t, 4)
			secondGPUs := newDevices(t, 4)
			reducesOnHost := path == "tcp" && hosts[0] == 1 // the fallback with one rank per host

			requireNoErrors(t, runOnHosts(t, hosts, gpuConfig(path), func(ctx context.Context, g *allreduce.Group) error {
				first, second := firstGPUs[g.Rank()], secondGPUs[g.Rank()]
				for _, d := range []*reducetest.Device{first, second, first} {
					if err := x.compare(ctx, g, d); err != nil {
						return fmt.Errorf("%s, %v: %w", path, hosts, err)
					}
				}

				if !reducesOnHost {
					assert.NotZero(t, second.Reductions.Load(), "%s, %v: reductions on the second device", path, hosts)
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
	ops := []reduce.Op{reduce.Sum, reduce.Func("sum", true, addTo[int32])} // by rank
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
		r.Type = reduce.Int32
		r.Op = ops[g.Rank()]
		if err := g.Do(ctx, r); err != nil {
			return err
		}

		for i := range v {
			if v[i] != int32(2*i) {
				return fmt.Errorf("element %d is %d, want %d", i, v[i], 2*i)
			}
		}
		return nil
	}))
}

// TestDevicesOfOneHost checks that collectives stay on the GPUs in one step and in one or many windows,
// whether no rank, one rank or all have registered their buffers.
func TestDevicesOfOneHost(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	checkDevicesOfOneHost(t, 1)
	checkDevicesOfOneHost(t, 3)
}

func checkDevicesOfOneHost(t *testing.T, ranks int) {
	sizes := []int{1, 1000, 20_001, 1_400_001}
	if !testenv.Exhaustive() || ranks == 1 {
		sizes = sizes[1:3]
	}

	var cases []deviceCase
	for _, c := range schedule.Collectives() {
		for _, n := range sizes {
			switch {
			case c.HasBlocks() && !c.Replicates(): // about n elements in all blocks together
				n = (n + ranks - 1) / ranks
			case c.Prefix(): // takes several windows
				n *= ranks
			}
			cases = append(cases, deviceCase{collective: c, n: n, inPlace: !c.HasPairBlocks()})
		}
	}

	devices := newDevices(t, ranks)
	requireNoErrors(t, runGroup(t, ranks, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		for _, registeringRanks := range []int{0, 1, ranks} {
			for _, x := range cases {
				x.registered = g.Rank() < registeringRanks
				if err := compareCases(ctx, g, devices[g.Rank()], x); err != nil {
					return err
				}
				if ranks > 1 || !x.collective.Prefix() { // a Scan of one rank has no shared-memory protocol
					assert.Equal(t, allreduce.GPUInfo{PeerAccess: true}, g.Info().GPU, "%+v", x)
				}
			}
		}
		return nil
	}))
}

// TestPeerAccessInManyWindows checks flows whose outboxes fill up many times, with a different prescale
// factor on each rank, and with some buffers read in place.
func TestPeerAccessInManyWindows(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const ranks = 4
	c := gpuConfig("inproc")
	c.Tuning.SubChunk = 256
	devices := newDevices(t, ranks)

	requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		prescaled := reduce.Avg.Prescale(0.3 + float64(g.Rank()))
		for _, collective := range schedule.Collectives() {
			for _, n := range []int{901, 20_003} { // in one hop and in two
				x := deviceCase{collective: collective, n: n, inPlace: !collective.HasPairBlocks(), registered: g.Rank()%2 == 1}
				if convertsOnGPUs := collective.Reduces() && !collective.Prefix(); convertsOnGPUs {
					x.typ = reduce.BF16
					x.op = &prescaled
				}
				if err := compareCases(ctx, g, devices[g.Rank()], x); err != nil {
					return err
				}
				assert.Equal(t, allreduce.GPUInfo{PeerAccess: true}, g.Info().GPU, "%+v", x)
			}
		}
		return nil
	}))
}

func TestDeviceAllToAllV(t *testing.T) {
	testenv.Long(t)
	t.Run("one host", func(t *testing.T) {
		checkDeviceAllToAllV(t, slices.Repeat([]allreduce.Config{gpuConfig("inproc")}, 3), "")
	})
	t.Run("two hosts", func(t *testing.T) {
		checkDeviceAllToAllV(t, hostConfigs([]int{0, 1, 0}, gpuConfig("direct")), "direct")
	})
}

// checkDeviceAllToAllV has one registered source and, in the long test, one that takes several windows.
func checkDeviceAllToAllV(t *testing.T, configs []allreduce.Config, wantPath string) {
	counts := [][]int{{5, 0, 70_000}, {3, 100, 1}, {9, 2000, 40}} // by sender and receiver
	if testenv.Exhaustive() {
		counts[2][1] = 5 << 20
	}
	block := func(from, to int) []float32 { return reducetest.Noise(3*from+to, counts[from][to]) }

	devices := newDevices(t, 3)
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		var input, want []float32
		for peer := range g.Size() {
			input = append(input, block(g.Rank(), peer)...)
			want = append(want, block(peer, g.Rank())...)
		}

		// One allocation holds dst, followed by src.
		d := devices[g.Rank()]
		x, err := d.Alloc(4 * (len(want) + len(input)))
		if err != nil {
			return err
		}
		if g.Rank() == 0 {
			if _, err := g.Register(x); err != nil {
				return err
			}
		}
		r := allreduce.AllToAllVRequest[float32](nil, nil, counts[g.Rank()], countsTo(counts, g.Rank()))
		r.Dst = x.Slice(0, 4*len(want))
		r.Src = x.Slice(4*len(want), 4*len(input))

		upload(d, r.Src, input)
		err = g.Do(ctx, r)
		assert.True(t, holds(d, r.Dst, want), "rank %d", g.Rank())
		assert.Equal(t, allreduce.GPUInfo{PeerAccess: g.LocalSize() > 1, Path: wantPath}, g.Info().GPU)
		return err
	}))
}

// TestPeerAccessHasSpans checks that work that stays on the GPUs appears in the statistics.
func TestPeerAccessHasSpans(t *testing.T) {
	c := gpuConfig("inproc")
	var collector observe.StatsCollector
	c.Observer = &collector
	devices := newDevices(t, 2)

	requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		x, err := devices[g.Rank()].Alloc(1000)
		if err != nil {
			return err
		}
		if err := g.Do(ctx, sumRequest(x)); err != nil {
			return err
		}
		assert.True(t, g.Info().GPU.PeerAccess)

		// x is unregistered, so it is copied to the staging area, and so small that each rank reduces all of it.
		stats := collector.Take(g.Name(), g.Rank())
		assert.EqualValues(t, x.Len(), stats.Bytes[observe.Fetching])
		assert.EqualValues(t, x.Len(), stats.Bytes[observe.Reducing])

		reduces := func(s observe.Span) bool { return s.Stage == observe.Reducing }
		assert.True(t, slices.ContainsFunc(stats.Last.Spans, reduces), "no span for the kernel")
		return nil
	}))
}
