package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestDeviceLost checks that a GPU failure aborts the collective on all ranks and is named in the
// error.
func TestDeviceLost(t *testing.T) {
	leak.Check(t)
	for _, tasks := range sample[int64](testenv.Rand(t), 1, 1, 5, 40) {
		for _, name := range []string{"tcp", "shm", "direct", "staged"} {
			c := gpuConfig(name)
			c.Tuning.SubChunk = 8 << 10
			devices := newDevices(t, 2)
			devices[1].FailAfter = tasks
			for rank, err := range runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
				d := devices[g.Rank()]
				x, err := d.Alloc(1 << 20)
				if err != nil {
					return err
				}
				for err == nil {
					err = g.Do(ctx, allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Int32, Op: reduce.Sum, Src: x, Dst: x})
				}
				return err
			}) {
				if err == nil || !strings.Contains(err.Error(), "rank 1") ||
					!errors.Is(err, reducetest.ErrLost) && !strings.Contains(err.Error(), "test:1: ") ||
					!strings.Contains(err.Error(), "the device is lost") {
					t.Errorf("%s after %d tasks: rank %d: %v", name, tasks, rank, err)
				}
			}
		}
	}
}

// TestDeviceLostAfterReturn checks that a GPU failure after a collective has returned is reported
// by the next collective or by Close, and that DoneEvent does not complete.
func TestDeviceLostAfterReturn(t *testing.T) {
	leak.Check(t)
	for _, next := range []string{"close", "host", "device"} {
		devices := newDevices(t, 2)
		var returned sync.WaitGroup // counts the ranks that are still in the first collective
		returned.Add(2)
		for rank, err := range runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			d.BlockUploads = make(chan struct{})
			x, err := d.Alloc(4 * 300_000)
			if err != nil {
				return err
			}
			r := sumRequest(x)
			complete := make(chan struct{})
			r.DoneEvent = complete
			err = g.Do(ctx, r)
			returned.Done()
			if err != nil {
				return fmt.Errorf("first collective: %w", err)
			}
			returned.Wait()
			d.Fail()
			close(d.BlockUploads)
			switch next {
			case "host":
				err = g.Do(ctx, sumRequest(mem.Of(make([]float32, 1000))))
			case "device":
				err = g.Do(ctx, sumRequest(x))
			}
			err = errors.Join(err, g.Close())
			select {
			case <-complete:
				t.Errorf("%s: DoneEvent completed despite the failure", next)
			default:
			}
			return err
		}) {
			assert.ErrorContains(t, err, reducetest.ErrLost.Error(), "%s: rank %d", next, rank)
		}
	}
}

// TestDeviceOutOfMemory checks that messages go through the host only while the GPU cannot allocate
// staging buffers.
func TestDeviceOutOfMemory(t *testing.T) {
	leak.Check(t)
	for _, hosts := range [][]int{{1, 1}, {2, 2}} {
		devices := newDevices(t, 4)
		requireNoErrors(t, runOnHosts(t, hosts, inRankOrder(gpuConfig("direct")), func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			registered, err := d.Alloc(1 << 20)
			if err != nil {
				return err
			}
			unregistered, err := d.Alloc(1 << 20)
			if err != nil {
				return err
			}
			if _, err := g.Register(registered); err != nil {
				return err
			}
			if err := g.Do(ctx, sumRequest(registered)); err != nil { // the pattern test uses the host
				return err
			}
			for _, step := range []struct {
				x       mem.Memory
				full    bool
				viaHost bool
			}{{registered, false, false}, {unregistered, true, true}, {registered, true, false}, {unregistered, false, false}} {
				d.OutOfMemory = step.full
				copy(d.Host(step.x), mem.Of(reducetest.Noise(g.Rank(), 1<<18)).Bytes())
				before := d.HostTransferBytes.Load()
				if err := g.Do(ctx, sumRequest(step.x)); err != nil {
					return err
				}
				if string(d.Host(step.x)) != string(mem.Of(reducetest.SumOfNoise(g.Size(), 1<<18)).Bytes()) {
					return fmt.Errorf("%v, %+v: wrong sum", hosts, step)
				}
				if viaHost := d.HostTransferBytes.Load() > before; viaHost != step.viaHost {
					return fmt.Errorf("%v, full %v: bytes passed through the host: %v", hosts, step.full, viaHost)
				}
			}
			return nil
		}))
	}
}

// limitedDriver limits the total number of GPU memory registrations of all ranks.
type limitedDriver struct {
	transport.Driver
	remaining *atomic.Int64
}

func (d limitedDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return &limitedTransport{tr, d.remaining}, err
}

type limitedTransport struct {
	transport.Transport
	remaining *atomic.Int64
}

func (t *limitedTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if m.Kind() == mem.OnDevice && t.remaining.Add(-1) < 0 {
		return nil, fmt.Errorf("%w: too many registrations", transport.ErrNotSupported)
	}
	return t.Transport.Register(m)
}

// TestDeviceRegistrationLimit checks results when the NIC can register only some of the GPU memory.
func TestDeviceRegistrationLimit(t *testing.T) {
	leak.Check(t)
	for _, n := range sample[int64](testenv.Rand(t), 1, 0, 4, 10, 100) {
		devices := newDevices(t, 4)
		remaining := &atomic.Int64{}
		remaining.Store(n)
		c := allreduce.Config{Drivers: []transport.Driver{limitedDriver{reducetest.GPUDirect(drivers()["tcp"]()), remaining}}}
		requireNoErrors(t, runOnHosts(t, []int{2, 2}, c, func(ctx context.Context, g *allreduce.Group) error {
			for _, registered := range []bool{true, false} {
				x := deviceCase{collective: schedule.AllReduce, n: 300_000, registered: registered}
				if err := x.compare(ctx, g, devices[g.Rank()]); err != nil {
					return fmt.Errorf("limit of %d registrations: %+v: %w", n, x, err)
				}
			}
			return nil
		}))
	}
}

// TestDeviceArguments checks that invalid events and buffers are rejected and leave the group
// usable.
func TestDeviceArguments(t *testing.T) {
	leak.Check(t)
	devices := newDevices(t, 4)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x, err := devices[g.Rank()].Alloc(4000)
		if err != nil {
			return err
		}
		for _, m := range []mem.Memory{x, mem.Of(make([]float32, 1000))} {
			for _, events := range [][2]reduce.Event{{5, nil}, {nil, 5}} {
				r := sumRequest(m)
				r.WaitEvent, r.DoneEvent = events[0], events[1]
				if err := g.Do(ctx, r); !errors.Is(err, allreduce.ErrInvalid) {
					return fmt.Errorf("events %v: %w", events, err)
				}
			}
		}
		y, err := devices[2+g.Rank()].Alloc(4000)
		if err != nil {
			return err
		}
		two := sumRequest(x)
		if two.Dst = y; !errors.Is(g.Do(ctx, two), allreduce.ErrInvalid) {
			return errors.New("Src and Dst on different devices were accepted")
		}
		if r, err := g.Register(x.Slice(0, 0)); err != nil {
			return err
		} else if err := r.Close(); err != nil {
			return err
		}
		return g.Do(ctx, sumRequest(x))
	}))
}

// TestDeviceAbort checks that a GPU buffer can be freed as soon as a collective fails because of a
// timeout, a GPU failure, Abort or Close. No peer may still have it imported.
func TestDeviceAbort(t *testing.T) {
	leak.Check(t)
	rnd, rounds := testenv.Rand(t), 60
	if testing.Short() {
		rounds = 4
	}
	for range rounds {
		hosts := [][]int{{2, 2}, {3}, {2, 1}, {2}}[rnd.IntN(4)]
		ranks := 0
		for _, n := range hosts {
			ranks += n
		}
		devices, victim, fault := newDevices(t, ranks), rnd.IntN(ranks), rnd.IntN(4)
		if fault == 1 {
			devices[victim].FailAfter = 1 + rnd.Int64N(300)
		}
		delay := time.Duration(rnd.IntN(20_000)) * time.Microsecond
		size := []int{1 << 20, 2 << 20, 40 << 20}[rnd.IntN(3)]
		registered := rnd.IntN(2) == 0
		cfg := gpuConfig([]string{"tcp", "direct", "staged"}[rnd.IntN(3)])
		runOnHosts(t, hosts, cfg, func(ctx context.Context, g *allreduce.Group) error {
			d := devices[g.Rank()]
			x, err := d.Alloc(size)
			if err != nil {
				return err
			}
			var toRegister mem.Memory
			if registered {
				toRegister = x
			}
			registration, err := g.Register(toRegister)
			if err != nil {
				return err
			}
			if g.Rank() == victim {
				switch fault {
				case 0:
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, delay)
					defer cancel()
				case 2:
					time.AfterFunc(delay, func() { g.Abort(errors.New("test abort")) })
				case 3:
					time.AfterFunc(delay, func() { g.Close() })
				}
			}
			for err == nil {
				err = g.Do(ctx, sumRequest(x))
			}
			assert.NoError(t, errors.Join(registration.Close(), d.Free(x)))
			return err
		})
	}
}

// TestDeviceWaitEventTimeout checks that the timeout identifies a rank whose WaitEvent never
// completes.
func TestDeviceWaitEventTimeout(t *testing.T) {
	leak.Check(t)
	for _, name := range sample(testenv.Rand(t), 1, "tcp", "inproc") {
		devices, c := newDevices(t, 2), gpuConfig(name)
		c.OpTimeout = 300 * time.Millisecond
		for rank, err := range runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
			x, err := devices[g.Rank()].Alloc(1 << 20)
			if err != nil {
				return err
			}
			r := sumRequest(x)
			if g.Rank() == 1 {
				r.WaitEvent = make(chan struct{})
			}
			return g.Do(ctx, r)
		}) {
			var e *allreduce.RankError
			if !errors.As(err, &e) || e.Rank != 1 || !strings.Contains(err.Error(), "Request.WaitEvent") {
				t.Errorf("%s: rank %d: %v", name, rank, err)
			}
		}
	}
}

// TestStaleRegistration checks that every kind of request refuses memory that was freed and allocated
// again while it was registered, until the registration is closed.
func TestStaleRegistration(t *testing.T) {
	devices := newDevices(t, 2)
	runGroup(t, 2, gpuConfig("direct"), func(ctx context.Context, g *allreduce.Group) error {
		d := devices[g.Rank()]
		x, err := d.Alloc(1 << 18)
		assert.NoError(t, err)
		registration, err := g.Register(x)
		assert.NoError(t, err)
		persistent, err := g.Prepare(sumRequest(x))
		assert.NoError(t, err)
		assert.NoError(t, persistent.Run(ctx))

		d.Reallocate(x)
		_, err = g.Register(x)
		for _, err := range []error{err, g.Do(ctx, sumRequest(x.Slice(64, 1<<17))), persistent.Run(ctx)} {
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, "freed while registered")
		}
		assert.NoError(t, errors.Join(persistent.Close(), registration.Close(), g.Do(ctx, sumRequest(x))))

		if _, err = g.Register(x); err == nil && g.Rank() == 0 {
			d.Reallocate(x)
		}
		r := allreduce.SendRequest[float32](nil, 0)
		if r.Src = x; g.Rank() == 0 {
			r = allreduce.RecvRequest[float32](nil, 1)
			r.Dst = x
		}
		if err = errors.Join(g.Barrier(ctx), g.Do(ctx, r), g.Barrier(ctx)); g.Rank() == 0 {
			assert.ErrorContains(t, err, "freed while registered")
		}
		return nil
	})
}

// TestDeregisterWhilePeersAreIdle checks that a buffer can be freed after its registration is closed,
// although the peers that mapped it make no further calls.
func TestDeregisterWhilePeersAreIdle(t *testing.T) {
	leak.Check(t)
	devices, freed := newDevices(t, 3), make(chan struct{})
	requireNoErrors(t, runGroup(t, 3, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		d := devices[g.Rank()]
		x, err := d.Alloc(1 << 18)
		assert.NoError(t, err)
		registration, err := g.Register(x)
		assert.NoError(t, errors.Join(err, g.Do(ctx, sumRequest(x))))
		if g.Rank() > 0 {
			<-freed
			return nil
		}
		defer close(freed)
		assert.ErrorContains(t, d.Free(x), "still imported")
		return errors.Join(registration.Close(), d.Free(x))
	}))
}
