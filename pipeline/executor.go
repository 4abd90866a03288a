package pipeline

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// An executor provides a flow with scratch slots and with queues for reductions and copies. It
// hides from the loop whether they belong to the CPU or a device.
type executor struct {
	slots          staging.Slots
	allocBounce    staging.Allocator // allocates bounce buffers for unregistered memory
	bounces        map[*channel]*staging.Slots
	capacity       int              // limit in bytes for slots
	work           *staging.Queue   // reductions
	out            *staging.Queue   // copies from the job's buffers to slots
	in             *staging.Queue   // copies from slots to the job's buffers
	local          *staging.Queue   // copies of messages between local ranks; not traced
	device         reduce.Device    // holds the slots and buffers; nil for the host
	path           GPUPath          // if device is set
	hostReduction  bool             // buffers are on a device, slots on the host
	queues         []*staging.Queue // work, in, out and local
	loggedFallback bool
}

// maxStagingBytes limits the slot memory of staged programs, unless a single window needs more.
const maxStagingBytes = 32 << 20

// errNoDeviceMemory indicates that an on-device executor could not allocate a flow's slots.
var errNoDeviceMemory = errors.New("cannot allocate scratch slots")

// openQueues creates the queues of an on-device executor.
func (e *executor) openQueues(d reduce.Device, tracer *trace.Tracer) (err error) {
	if e.work, err = staging.NewQueue(d, tracer, trace.Reducing, false); err != nil {
		return err
	}
	if e.out, err = staging.NewQueue(d, tracer, trace.Copying, false); err != nil {
		return err
	}
	if e.local, err = staging.NewQueue(d, tracer, trace.Fetching, false); err != nil {
		return err
	}
	e.in, err = staging.NewQueue(d, tracer, trace.Copying, true)
	e.queues = []*staging.Queue{e.work, e.in, e.out, e.local}
	return err
}

// newHostExecutor returns an executor that works on the CPU.
func newHostExecutor(tr transport.Transport, pool *mem.Pool, tracer *trace.Tracer) *executor {
	e := &executor{
		allocBounce: withHeadroom(staging.PoolAllocator(tr, pool), pool), bounces: map[*channel]*staging.Slots{},
		capacity: slotCapacity(pool.Stats().Limit), work: staging.NewCPUQueue(tracer, trace.Reducing),
		out: staging.NewCPUQueue(tracer, trace.Copying), in: staging.NewCPUQueue(tracer, trace.Copying),
		local: staging.NewCPUQueue(tracer, trace.Fetching),
	}
	e.slots.Alloc = e.allocBounce
	e.queues = []*staging.Queue{e.work, e.in, e.out, e.local}
	return e
}

// withHeadroom makes alloc leave a twelfth of the pool for eager buffers and fingerprints. Unlike slots
// and bounce buffers, those have no fallback.
func withHeadroom(alloc staging.Allocator, pool *mem.Pool) staging.Allocator {
	return func(bytes int) (staging.Block, error) {
		if s := pool.Stats(); s.InUse+bytes > s.Limit-s.Limit/12 {
			return staging.Block{}, fmt.Errorf("pipeline: allocate %d bytes of scratch memory: %w; lower SubChunk",
				bytes, mem.ErrPoolExhausted)
		}
		return alloc(bytes)
	}
}

// queueFor returns the queue that executes o.
func (e *executor) queueFor(o *program.Op) *staging.Queue {
	switch {
	case o.Kind == program.Reduce:
		return e.work
	case o.To.In == program.Slot:
		return e.out
	}
	return e.in
}

// canAccess reports whether e's reductions and conversions can use m.
func (e *executor) canAccess(m mem.Memory) bool {
	return (m.Kind() == mem.OnDevice) == (e.device != nil)
}

// busy reports whether any queue has pending work.
func (e *executor) busy() bool { return slices.ContainsFunc(e.queues, (*staging.Queue).Busy) }

// allocSlots allocates the slots for l's flow, lowering its depth and window count to fit the
// capacity and the available memory. Neither affects results, and both may differ between
// ranks.
//
// A flow with one source, such as a ring, needs slots for only two windows. A rank's nth send
// matches its successor's nth receive, and its nth receive is forwarded one window later. Sends and
// receives summed around the ring advance together, so some rank always holds at most one window
// and can make progress. Staged programs take slots as soon as a window starts, so they need them
// for every window.
func (e *executor) allocSlots(l *loop) error {
	l.depth, l.maxWindows = l.cfg.Depth, min(windowsInFlight, max(1, l.partition.windows))
	need := func() int {
		windows := l.maxWindows
		if len(l.recvs) == 1 && !e.hostReduction {
			windows = min(windows, 2)
		}
		return slotsNeeded(l.depth, l.flow.SlotRoutes, windows*l.partition.perWindow*l.held) + l.conversionSlots()
	}
	fit := func(capacity int) (slots int) {
		for need() > capacity && l.depth > 1 {
			l.depth--
		}
		for need() > capacity && l.maxWindows > 1 {
			l.maxWindows--
		}
		return min(need(), l.flow.Slots*l.partition.perWindow*l.partition.windows+l.conversionSlots())
	}
	want := fit(staging.MaxSlots(e.capacity, l.partition.slotSize))
	if err := e.resetSlots(l.partition.slotSize, want); err != nil && want > 0 {
		if have := e.slots.Count(); e.device != nil || fit(have) > have {
			return e.allocError(err)
		}
	}
	l.reserveConversionSlots()
	unregistered := slices.ContainsFunc(e.slots.Blocks(), func(b staging.Block) bool { return staging.IsUnregistered(b.Region) })
	if unregistered || !e.hostReduction && (staging.IsUnregistered(l.job.Source.Region) || staging.IsUnregistered(l.job.Result.Region)) {
		connected := slices.DeleteFunc(slices.Concat(l.sends, l.recvs), func(c *channel) bool { return c.local != nil })
		return e.allocBounces(l, connected, unregistered)
	}
	return nil
}

// resetSlots provides want slots of size bytes. If the pool is exhausted, it first frees the bounce
// buffers, which accumulate as collectives use more peers.
func (e *executor) resetSlots(size, want int) error {
	if err := e.slots.Reset(size, want); !errors.Is(err, mem.ErrPoolExhausted) {
		return err
	}
	for _, slots := range e.bounces {
		if err := slots.Close(); err != nil {
			return err
		}
	}
	return e.slots.Reset(size, want)
}

// allocBounces gives each channel one bounce buffer per sub-chunk in flight. Channels do not share
// them, so a slow peer cannot block the others. A host executor accepts fewer, and even none unless
// needed is set, because it can register the job's buffers instead.
func (e *executor) allocBounces(l *loop, channels []*channel, needed bool) error {
	for _, c := range channels {
		slots := e.bounces[c]
		if slots == nil {
			slots = &staging.Slots{Alloc: e.allocBounce}
			e.bounces[c] = slots
		}
		c.bounces = slots
		want := l.depth * len(c.conns)
		if e.device == nil {
			want = min(want, max(1, e.capacity/4/l.partition.slotSize/len(channels)))
		}
		if err := slots.Reset(l.partition.slotSize, want); err != nil && (e.device != nil || needed && slots.Count() == 0) {
			return e.allocError(err)
		}
	}
	return nil
}

// allocError wraps an on-device executor's allocation error so that the caller can fall back.
func (e *executor) allocError(err error) error {
	if e.device == nil {
		return err
	}
	return fmt.Errorf("%w: %w", errNoDeviceMemory, err)
}

// reserveBounces gives each channel one bounce buffer, as far as memory allows.
func (e *executor) reserveBounces(size int, channels ...*channel) {
	for _, c := range channels {
		slots := &staging.Slots{Alloc: e.allocBounce}
		e.bounces[c] = slots
		if slots.Reset(size, 1) != nil {
			return // the remaining channels register on demand
		}
	}
}

// stop stops all queues.
func (e *executor) stop() error {
	return errors.Join(e.work.Stop(), e.out.Stop(), e.in.Stop(), e.local.Stop())
}

func (e *executor) close() error {
	errs := []error{e.stop()}
	for _, slots := range e.bounces {
		errs = append(errs, slots.Close())
	}
	return errors.Join(append(errs, e.slots.Close())...)
}
