package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/counters"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/gpustate"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/pcie"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// The steps, named so that they can follow "cannot".
const (
	stepLauncher = "detect the launcher"
	stepRDMA     = "list the RDMA ports"
	stepDriver   = "query the NVIDIA driver"
	stepPCIe     = "read the PCIe links"
	stepGPU      = "use the GPU"
	stepStore    = "reach the rendezvous store"
	stepJoin     = "join"
	stepHostTest = "run collectives on host memory"
	stepGPUTest  = "run collectives on GPU memory"
	stepPaths    = "test all paths"
	stepClose    = "close the group"
	stepReport   = "exchange reports"
	stepAwait    = "hear from the other ranks"
)

const sysfsRoot = "/sys"

// grace is how long a step may take to return after its timeout.
const grace = 5 * time.Second

// A probe makes the observations of one rank.
type probe struct {
	Config
	launch launcher.Launch
	device cuda.Device // nil if the rank has no working GPU

	mu   sync.Mutex // the library logs from other goroutines, and an abandoned step may still run
	rank Rank
}

func (p *probe) update(f func(*Rank)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.rank)
}

func (p *probe) snapshot() Rank {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rank
}

// record adds a failure unless err is nil.
func (p *probe) record(step string, err error) {
	if err == nil {
		return
	}
	failure := Failure{Step: step, Error: oneLine(err.Error())}
	p.update(func(k *Rank) { k.Failures = append(k.Failures, failure) })
}

func oneLine(text string) string { return strings.ReplaceAll(text, "\n", "; ") }

// announceStep passes the start of a step on to Config.Begin, and returns the function to call at its end.
func (p *probe) announceStep(name string) (end func()) {
	speaks := p.launch.Rank == 0 || name == stepStore
	if p.Begin == nil || !speaks {
		return func() {}
	}
	return p.Begin(name)
}

// step runs f with a timeout, records its error and reports whether it succeeded. A call into a broken
// driver cannot be interrupted, so f is abandoned if it does not return.
func step[T any](ctx context.Context, p *probe, name string, f func(context.Context) (T, error)) (T, bool) {
	defer p.announceStep(name)()

	limited, cancel := context.WithTimeoutCause(ctx, p.Timeout, fmt.Errorf("%w after %v", allreduce.ErrTimeout, p.Timeout))
	defer cancel()

	var result T // may be read only after f has returned
	returned := make(chan error, 1)
	go func() {
		var err error
		result, err = f(limited)
		returned <- err
	}()

	var err error
	select {
	case err = <-returned:
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-time.After(p.Timeout + grace):
		err = fmt.Errorf("no response for %v", p.Timeout+grace)
	}

	if err != nil {
		p.record(name, err)
		var zero T
		return zero, false
	}
	return result, true
}

// do is [step] for a function without a result.
func (p *probe) do(ctx context.Context, name string, f func(context.Context) error) bool {
	_, ok := step(ctx, p, name, func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx) })
	return ok
}

// inspectDevices lists the RDMA ports and GPUs.
func (p *probe) inspectDevices(ctx context.Context) {
	p.do(ctx, stepRDMA, p.listPorts)
	p.inspectGPUs(ctx)
	p.do(ctx, stepPCIe, p.readPCIe)
}

// selectGPU opens and tests the rank's GPU, if it has one. Which one that is depends on the launcher.
func (p *probe) selectGPU(ctx context.Context) {
	if len(p.snapshot().GPUs) > 0 {
		p.device, _ = step(ctx, p, stepGPU, p.openGPU)
	}
}

func (p *probe) listPorts(context.Context) error {
	topology, err := topo.Discover(topo.Settings{})
	if err != nil {
		return err
	}

	rails, _ := topology.Rails() // checkPorts reports why there are none
	nonzero := counters.RDMA(rails).Since(nil)
	faults := slices.DeleteFunc(nonzero, func(c bench.NetworkCounter) bool { return !counters.IsFault(c.Name) })
	p.update(func(k *Rank) {
		k.Topology = *topology
		k.PastErrors = faults
	})
	return nil
}

func (p *probe) readPCIe(context.Context) error {
	k := p.snapshot()
	devices := map[string]pcie.Device{}
	for _, port := range k.rails() {
		if address := port.PCI.Address; address != "" {
			devices[address] = pcie.Read(sysfsRoot, address)
		}
	}
	for _, gpu := range k.GPUs {
		devices[gpu.PCI] = pcie.Read(sysfsRoot, gpu.PCI)
	}

	p.update(func(k *Rank) { k.PCIe = devices })
	return nil
}

// listGPUs calls listed before it asks NVML, which may hang although the GPUs work.
func (p *probe) listGPUs(listed func()) error {
	gpus, err := cuda.GPUs()
	if errors.Is(err, cuda.ErrNoGPU) && !p.RequireGPU {
		p.update(func(k *Rank) { k.NoGPU = err.Error() })
		return nil
	}

	// The driver's version is useful even if listing the GPUs failed.
	version, versionErr := cuda.DriverVersion()
	p.update(func(k *Rank) {
		k.CUDA = version
		k.GPUs = gpus
	})

	listed()
	state := gpustate.Read(gpus)
	p.update(func(k *Rank) { k.NVML = state })
	return cmp.Or(err, versionErr)
}

func (p *probe) openGPU(context.Context) (cuda.Device, error) {
	device, err := p.OpenGPU()
	if err != nil {
		return nil, err
	}

	times, err := testGPU(device)
	p.update(func(k *Rank) {
		k.GPU = device.PCI()
		k.GPUTimes = times
	})
	if err != nil {
		_ = device.Close() // after a device error, this repeats err
		return nil, err
	}
	return device, nil
}

// testGPU doubles a few numbers on d and returns the duration of each call in microseconds.
func testGPU(d reduce.Device) (times map[string]float64, err error) {
	values := make([]float32, 4)
	host := mem.Of(values)
	data, err := d.Alloc(host.Len())
	if err != nil {
		return nil, err
	}
	defer func() {
		freeErr := d.Free(data)
		err = cmp.Or(err, freeErr)
	}()

	stream, err := d.NewStream()
	if err != nil {
		return nil, err
	}
	defer func() {
		closeErr := stream.Close()
		err = cmp.Or(err, closeErr)
	}()

	sum, err := reduce.Sum.Reducer(reduce.Float32)
	if err != nil {
		return nil, err
	}
	calls := []struct {
		name    string
		enqueue func() error
	}{
		{"upload", func() error { return stream.Copy(data, host) }},
		{"kernel", func() error { return stream.Reduce(sum, data, 0, data, data) }},
		{"download", func() error { return stream.Copy(host, data) }},
	}

	times = map[string]float64{}
	for range 2 { // the first pass initializes the driver, and the second overwrites its times
		copy(values, []float32{1, 2, 3, 4})
		for _, call := range calls {
			start := time.Now()
			enqueueErr := call.enqueue()
			syncErr := reduce.Synchronize(stream)
			times[call.name] = float64(time.Since(start)) / float64(time.Microsecond)
			if err := cmp.Or(enqueueErr, syncErr); err != nil {
				return times, err
			}
		}
	}

	if want := []float32{2, 4, 6, 8}; !slices.Equal(values, want) {
		return times, fmt.Errorf("%v computed %v, want %v", d, values, want)
	}
	return times, nil
}

// testGroup joins the job with default settings and tests the collectives.
func (p *probe) testGroup(ctx context.Context, store *rdzv.Handle) {
	g, ok := step(ctx, p, stepJoin, func(ctx context.Context) (*allreduce.Group, error) {
		return allreduce.Join(ctx, allreduce.Config{
			Store:       store,
			Device:      p.device,
			JoinTimeout: p.Timeout,
			Logger:      slog.New(recorder{probe: p}),
		})
	})
	if !ok {
		return
	}

	p.describe(g)
	p.testCollectives(ctx, g)
	if len(p.snapshot().Failures) > 0 {
		return // closing could block in the same driver call
	}
	closed := p.do(ctx, stepClose, func(ctx context.Context) error {
		err := g.CloseContext(ctx)
		if errors.Is(err, allreduce.ErrAborted) && ctx.Err() == nil {
			return nil // another rank has failed since the last test, and reports that itself
		}
		return err
	})
	if closed && p.device != nil {
		p.do(ctx, stepGPU, func(context.Context) error { return p.device.Close() })
	}
}

// testCollectives tests host memory and then, if every rank has a GPU, GPU memory.
func (p *probe) testCollectives(ctx context.Context, g *allreduce.Group) {
	if ok := p.testMemory(ctx, g, stepHostTest, nil); !ok {
		return
	}
	if p.allHaveGPUs(ctx, g) {
		p.testMemory(ctx, g, stepGPUTest, p.device)
	}
}

// describe records the data paths that g uses.
func (p *probe) describe(g *allreduce.Group) {
	info := g.Info()
	p.update(func(k *Rank) {
		k.Transport = info.Transport
		k.Reason = info.Reason
		k.Network = info.Network
		k.MachineRanks = info.Host.Ranks
		k.MachineCPUs = info.Host.CPUs
		k.GPUPath = info.GPU.Path
		k.PeerAccess = info.GPU.PeerAccess
		k.Tuning = Tuning{
			RoundTrip: info.RoundTrip,
			LinkRate:  info.LinkRate,
			LocalRank: g.LocalRank(),
			LocalSize: g.LocalSize(),
		}
		if info.Locations != nil {
			k.Tuning.Location = info.Locations[g.Rank()]
		}
		if info.NICs != nil {
			k.NIC = info.NICs[g.Rank()].Name
		}
	})
}

// allHaveGPUs reports whether every rank has a working GPU. It is a collective call.
func (p *probe) allHaveGPUs(ctx context.Context, g *allreduce.Group) bool {
	all := []bool{p.device != nil}
	ok := p.do(ctx, stepHostTest, func(ctx context.Context) error { return allreduce.AllReduce(ctx, g, all, reduce.And) })
	return ok && all[0] // an abandoned step may still write to all
}

// testMemory validates every collective on buffers of device, or of the host if it is nil. The library
// tests peer access by itself before it first uses it, and logs every fallback.
func (p *probe) testMemory(ctx context.Context, g *allreduce.Group, name string, device reduce.Device) bool {
	const smallBytesPerRank = 64
	small := smallBytesPerRank * g.Size()
	large := max(p.Bytes, small)
	for _, kind := range []bench.MemoryKind{bench.Unregistered, bench.Registered} {
		c := bench.Config{
			Operations: bench.Collectives(),
			Types:      []reduce.Type{reduce.BF16, reduce.Float32},
			Ops:        []reduce.Op{reduce.Sum},
			Sizes:      bench.ListSizes(slices.Compact([]int{small, large})),
			Iterations: 1,
			Check:      true,
			Mode:       bench.Latency,
			Memory:     kind,
			Device:     device,
			Seed:       1,
		}
		ok := p.do(ctx, name, func(ctx context.Context) error { return p.runTest(ctx, g, c) })
		if !ok {
			return false
		}
	}
	return true
}

// runTest runs the collectives of c and records the outcome, even if it is incomplete.
func (p *probe) runTest(ctx context.Context, g *allreduce.Group, c bench.Config) error {
	t := tally{
		Test:           Test{GPU: c.Device != nil, Memory: c.Memory},
		afterAllReduce: func() { p.describe(g) },
	}
	wrong, err := bench.Run(ctx, bench.FromGroup(g), c, &t, slog.New(recorder{probe: p}))
	if err != nil {
		g.Abort(err) // the other ranks may be waiting for this one in a collective
	}

	t.Wrong = wrong
	p.update(func(k *Rank) { k.Tests = append(k.Tests, t.Test) })
	return err
}

// tally is a bench.Reporter that fills in a Test.
type tally struct {
	Test
	afterAllReduce func() // Group.Info knows the GPU data path only after a collective has taken one
}

func (*tally) Begin(bench.Operation) {}
func (*tally) Iteration(int)         {}

func (t *tally) Row(r bench.Result) {
	t.Checked += r.Checked
	if r.Collective == "allreduce" {
		// The sizes increase, so the largest one remains.
		t.Bytes = r.Size
		t.Algorithm = r.Algorithm
		t.Microseconds = r.InPlace.Time
		t.afterAllReduce()
	}
}

// recorder is a slog.Handler that keeps the first event with each message and cause on each path. It ignores
// groups.
type recorder struct {
	probe      *probe
	attributes []slog.Attr
}

const maxEventsPerPath = 50

func (recorder) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }

func (h recorder) WithGroup(string) slog.Handler { return h }

func (h recorder) WithAttrs(more []slog.Attr) slog.Handler {
	return recorder{probe: h.probe, attributes: slices.Concat(h.attributes, more)}
}

func (h recorder) Handle(_ context.Context, r slog.Record) error {
	e := Event{Level: r.Level, Message: r.Message, Attributes: map[string]string{}}
	for _, a := range slices.Concat(h.attributes, slices.Collect(r.Attrs)) {
		e.Attributes[a.Key] = a.Value.Resolve().String()
	}

	h.probe.update(func(k *Rank) {
		onPath := 0
		for _, old := range k.Log {
			if old.path() != e.path() {
				continue
			}
			if old.isLike(e) {
				return
			}
			onPath++
		}

		if onPath < maxEventsPerPath {
			k.Log = append(k.Log, e)
		}
	})
	return nil
}
