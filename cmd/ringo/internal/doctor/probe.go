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
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/verbs"
)

// The steps, named so that they can follow "cannot".
const (
	stepLauncher = "detect the launcher"
	stepRDMA     = "list the RDMA ports"
	stepDriver   = "query the NVIDIA driver"
	stepGPU      = "use the GPU"
	stepStore    = "reach the rendezvous store"
	stepJoin     = "join"
	stepHostTest = "run collectives on host memory"
	stepGPUTest  = "run collectives on GPU memory"
	stepClose    = "close the group"
	stepReport   = "exchange reports"
)

// grace is how long a step may take to return after its timeout.
const grace = 5 * time.Second

// A probe makes the observations of one rank.
type probe struct {
	Config
	device cuda.Device // nil if the rank has no working GPU

	mu   sync.Mutex // the library logs from other goroutines, and an abandoned step may still run
	rank Rank
}

func (p *probe) update(f func(*Rank)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.rank)
}

func (p *probe) snapshot() (k Rank) {
	p.update(func(current *Rank) { k = *current })
	return k
}

// record adds a failure unless err is nil.
func (p *probe) record(step string, err error) {
	if err != nil {
		text := strings.ReplaceAll(err.Error(), "\n", "; ")
		p.update(func(k *Rank) { k.Failures = append(k.Failures, Failure{step, text}) })
	}
}

// step runs f with a timeout, records its error and reports whether it succeeded. A call into a broken
// driver cannot be interrupted, so f is abandoned if it does not return.
func step[T any](ctx context.Context, p *probe, name string, f func(context.Context) (T, error)) (zero T, ok bool) {
	limited, cancel := context.WithTimeoutCause(ctx, p.Timeout, fmt.Errorf("%w after %v", allreduce.ErrTimeout, p.Timeout))
	defer cancel()
	var result T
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
		return zero, false
	}
	return result, true
}

// do is [step] for a function without a result.
func (p *probe) do(ctx context.Context, name string, f func(context.Context) error) bool {
	_, ok := step(ctx, p, name, func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx) })
	return ok
}

// inspectDevices runs the steps that need no other rank.
func (p *probe) inspectDevices(ctx context.Context) {
	p.do(ctx, stepRDMA, func(context.Context) error {
		topology, err := verbs.Discover(verbs.Config{})
		if err == nil {
			p.update(func(k *Rank) { k.Topology = *topology })
		}
		return err
	})
	if p.OpenGPU != nil && p.do(ctx, stepDriver, p.listGPUs) && len(p.snapshot().GPUs) > 0 {
		p.device, _ = step(ctx, p, stepGPU, p.openGPU)
	}
}

func (p *probe) listGPUs(context.Context) error {
	gpus, err := cuda.GPUs()
	if errors.Is(err, cuda.ErrNoGPU) && !p.RequireGPU {
		p.update(func(k *Rank) { k.NoGPU = err.Error() })
		return nil
	}
	version, versionErr := cuda.DriverVersion()
	p.update(func(k *Rank) { k.Driver, k.GPUs = version, gpus })
	return cmp.Or(err, versionErr)
}

func (p *probe) openGPU(context.Context) (cuda.Device, error) {
	device, err := p.OpenGPU(p.snapshot().Rank)
	if err != nil {
		return nil, err
	}
	times, err := testGPU(device)
	p.update(func(k *Rank) { k.GPU, k.GPUTimes = device.PCI(), times })
	if err != nil {
		_ = device.Close() // after a device error, this repeats err
		return nil, err
	}
	return device, nil
}

// testGPU doubles a few numbers on d and returns the duration of each call in microseconds.
func testGPU(d reduce.Device) (times map[string]float64, err error) {
	values, want := make([]float32, 4), []float32{2, 4, 6, 8}
	host := mem.Of(values)
	data, err := d.Alloc(host.Len())
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, d.Free(data)) }()
	s, err := d.NewStream()
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, s.Close()) }()
	sum, err := reduce.Sum.Reducer(reduce.Float32)
	times = map[string]float64{}
	timed := func(name string, enqueue func() error) {
		if start := time.Now(); err == nil {
			err = cmp.Or(enqueue(), reduce.Synchronize(s))
			times[name] = float64(time.Since(start)) / float64(time.Microsecond)
		}
	}
	for range 2 { // the first pass initializes the driver
		copy(values, []float32{1, 2, 3, 4})
		timed("upload", func() error { return s.Copy(data, host) })
		timed("kernel", func() error { return s.Reduce(sum, data, 0, data, data) })
		timed("download", func() error { return s.Copy(host, data) })
	}
	if err == nil && !slices.Equal(values, want) {
		err = fmt.Errorf("%v computed %v, want %v", d, values, want)
	}
	return times, err
}

// testGroup joins the job with default settings, tests the collectives and marks the rank as done.
func (p *probe) testGroup(ctx context.Context, store *rendezvous.Handle) {
	defer p.update(func(k *Rank) { k.Done = true })
	g, ok := step(ctx, p, stepJoin, func(ctx context.Context) (*allreduce.Group, error) {
		return allreduce.Join(ctx, allreduce.Config{Store: store, Token: store.Token, Device: p.device,
			JoinTimeout: p.Timeout, Logger: slog.New(recorder{probe: p})})
	})
	if !ok {
		return
	}
	ports := p.snapshot().Topology.Ports
	before := counters.RDMA(ports)
	p.describe(g)
	if p.testMemory(ctx, g, stepHostTest, nil) && p.allHaveGPUs(ctx, g) {
		p.testMemory(ctx, g, stepGPUTest, p.device)
	}
	after := counters.RDMA(ports)
	p.update(func(k *Rank) { k.Counters, k.Sent = after.Since(before), after.Sent(before) })
	if len(p.snapshot().Failures) > 0 {
		return // closing could block in the same driver call
	}
	if p.do(ctx, stepClose, func(context.Context) error { return g.Close() }) && p.device != nil {
		p.do(ctx, stepGPU, func(context.Context) error { return p.device.Close() })
	}
}

// describe records the data paths that g uses.
func (p *probe) describe(g *allreduce.Group) {
	info := g.Info()
	p.update(func(k *Rank) {
		k.Transport, k.Reason, k.Network = info.Transport, info.Reason, info.Network
		k.GPUPath, k.PeerAccess = info.GPU.Path, info.GPU.PeerAccess
		if info.NICs != nil {
			k.NIC = info.NICs[g.Rank()].Name
		}
	})
}

func (p *probe) allHaveGPUs(ctx context.Context, g *allreduce.Group) bool {
	all := []bool{p.device != nil}
	return p.do(ctx, stepHostTest, func(ctx context.Context) error { return allreduce.AllReduce(ctx, g, all, reduce.And) }) && all[0]
}

// testMemory validates every collective on buffers of device, or of the host if it is nil. The library
// tests peer access by itself before it first uses it, and logs every fallback.
func (p *probe) testMemory(ctx context.Context, g *allreduce.Group, name string, device reduce.Device) bool {
	small := 64 * g.Size()
	for _, kind := range []bench.MemoryKind{bench.Unregistered, bench.Registered} {
		c := bench.Config{Operations: bench.Collectives(), Types: []reduce.Type{reduce.BF16, reduce.Float32},
			Ops: []reduce.Op{reduce.Sum}, Sizes: bench.ListSizes(slices.Compact([]int{small, max(p.Bytes, small)})),
			Iterations: 1, Check: true, Mode: bench.Latency, Memory: kind, Device: device, Seed: 1}
		ok := p.do(ctx, name, func(ctx context.Context) (err error) {
			t := tally{Test: Test{GPU: device != nil, Memory: kind}, afterAllReduce: func() { p.describe(g) }}
			if t.Wrong, err = bench.Run(ctx, bench.FromGroup(g), c, &t, slog.New(recorder{probe: p})); err != nil {
				g.Abort(err)
			}
			p.update(func(k *Rank) { k.Tests = append(k.Tests, t.Test) })
			return err
		})
		if !ok {
			return false
		}
	}
	return true
}

// tally is a bench.Reporter that fills in a Test.
type tally struct {
	Test
	afterAllReduce func()
}

func (*tally) Begin(bench.Operation) {}
func (*tally) Iteration(int)         {}

func (t *tally) Row(r bench.Result) {
	t.Checked += r.Checked
	if r.Collective == "allreduce" {
		t.Bytes, t.Algorithm, t.Microseconds = r.Size, r.Algorithm, r.InPlace.Time
		t.afterAllReduce()
	}
}

// recorder is a slog.Handler that keeps the first event with each message. It ignores groups.
type recorder struct {
	probe      *probe
	attributes []slog.Attr
}

const maxEvents = 100

func (recorder) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }

func (h recorder) WithGroup(string) slog.Handler { return h }

func (h recorder) WithAttrs(more []slog.Attr) slog.Handler {
	return recorder{h.probe, slices.Concat(h.attributes, more)}
}

func (h recorder) Handle(_ context.Context, r slog.Record) error {
	e := Event{r.Level, r.Message, map[string]string{}}
	for _, a := range slices.Concat(h.attributes, slices.Collect(r.Attrs)) {
		e.Attributes[a.Key] = a.Value.Resolve().String()
	}
	h.probe.update(func(k *Rank) {
		if len(k.Log) < maxEvents && !slices.ContainsFunc(k.Log, func(old Event) bool { return old.Message == e.Message }) {
			k.Log = append(k.Log, e)
		}
	})
	return nil
}
