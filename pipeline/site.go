package pipeline

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// executor is where a flow's sub-chunks are worked on: the processor, or a device. It has the slots there, and the queues that add and copy.
// The loop does not ask which it is.
type executor struct {
	slots          staging.Slots
	allocBounce    staging.Allocator // makes the slots that messages pass through when the transport does not know their memory
	bounces        map[*channel]*staging.Slots
	capacity       int              // bytes that slots may take
	work           *staging.Queue   // adds
	out            *staging.Queue   // copies from the job's buffers to slots
	in             *staging.Queue   // copies from slots to the job's buffers
	device         reduce.Device    // whose memory slots and buffers are; nil: the host's
	hostReduction  bool             // the buffers are a device's, but the slots are the host's
	queues         []*staging.Queue // all three
	loggedFallback bool             // that messages pass the host although this is near a device
}

// maxStagingBytes is how many bytes slots take that stand in for buffers, unless a single window needs more.
const maxStagingBytes = 32 << 20

// errNoDeviceMemory says that a device has no memory for a flow's slots.
var errNoDeviceMemory = errors.New("no memory for slots")

// openQueues opens those of a device that adds.
func (s *executor) openQueues(d reduce.Device, m *trace.Tracer) (err error) {
	if s.work, err = staging.NewQueue(d, m, trace.Reducing, false); err != nil {
		return err
	}
	if s.out, err = staging.NewQueue(d, m, trace.Copying, false); err != nil {
		return err
	}
	s.in, err = staging.NewQueue(d, m, trace.Copying, true)
	s.queues = []*staging.Queue{s.work, s.in, s.out}
	return err
}

// newHostExecutor makes the site of the processor. Each channel has slots of its own to pass through, so that none waits for another's peer.
func newHostExecutor(tr transport.Transport, pool *mem.Pool, m *trace.Tracer) *executor {
	s := &executor{allocBounce: staging.PoolAllocator(tr, pool), bounces: map[*channel]*staging.Slots{}, capacity: pool.Stats().Limit / 4 * 3,
		work: staging.NewCPUQueue(m, trace.Reducing), out: staging.NewCPUQueue(m, trace.Copying), in: staging.NewCPUQueue(m, trace.Copying)}
	s.slots.Alloc = s.allocBounce
	s.queues = []*staging.Queue{s.work, s.in, s.out}
	return s
}

// queueFor is the queue that does o.
func (s *executor) queueFor(o *program.Op) *staging.Queue {
	switch {
	case o.Kind == program.Reduce:
		return s.work
	case o.To.In == program.Slot:
		return s.out
	}
	return s.in
}

// busy says that a device is at work.
func (s *executor) busy() bool { return slices.ContainsFunc(s.queues, (*staging.Queue).Busy) }

// allocSlots makes the slots of the flow that begins, and decides how much of it is in flight. Depths and windows change no result, and may
// differ between ranks.
//
// One source, as in a ring, needs room for two windows only: number n of what a rank sends meets number n of what the next receives, and a
// sub-chunk received as number n is sent as number n plus a window. Summed around the ring both advance together, so some rank always holds
// at most a window of them, and can go on. Copies of a source take their slots when a window begins, and need them all.
func (s *executor) allocSlots(l *loop) error {
	l.depth, l.maxWindows = l.cfg.Depth, min(windowsInFlight, max(1, l.partition.windows))
	need := func() int {
		windows := l.maxWindows
		if len(l.recvs) == 1 && !l.staged {
			windows = min(windows, 2)
		}
		return slotsNeeded(l.depth, len(l.recvs), windows*l.partition.perWindow*l.flow.PeakSlots)
	}
	capacity := staging.MaxSlots(s.capacity, l.partition.slotSize)
	for need() > capacity && l.depth > 1 {
		l.depth--
	}
	for need() > capacity && l.maxWindows > 1 {
		l.maxWindows--
	}
	want := min(need(), l.flow.Slots*l.partition.perWindow*l.partition.windows)
	if err := s.slots.Reset(l.partition.slotSize, want); err != nil && want > 0 {
		return s.allocError(err)
	}
	unregistered := slices.ContainsFunc(s.slots.Blocks(), func(b staging.Block) bool { return staging.IsUnregistered(b.Region) })
	if unregistered || !l.staged && (staging.IsUnregistered(l.job.Source.Region) || staging.IsUnregistered(l.job.Result.Region)) {
		return s.allocBounces(l, slices.Concat(l.sends, l.recvs), unregistered)
	}
	return nil
}

// allocBounces gives channels as many slots as they have sub-chunks in flight. On the host it may be fewer, and none where only buffers are
// to pass through: it can register these instead.
func (s *executor) allocBounces(l *loop, channels []*channel, needed bool) error {
	for _, c := range channels {
		p := s.bounces[c]
		if p == nil {
			p = &staging.Slots{Alloc: s.allocBounce}
			s.bounces[c] = p
		}
		c.bounces = p
		want := l.depth * len(c.conns)
		if s.device == nil {
			want = min(want, max(1, s.capacity/4/l.partition.slotSize/len(channels)))
		}
		if err := p.Reset(l.partition.slotSize, want); err != nil && (s.device != nil || needed && p.Count() == 0) {
			return s.allocError(err)
		}
	}
	return nil
}

// allocError is the error of a flow that cannot begin here.
func (s *executor) allocError(err error) error {
	if s.device == nil {
		return err
	}
	return fmt.Errorf("%w: %w", errNoDeviceMemory, err)
}

// reserveBounces gives the channels of a new peer a slot, if there is memory for that.
func (s *executor) reserveBounces(size int, channels ...*channel) {
	for _, c := range channels {
		p := &staging.Slots{Alloc: s.allocBounce}
		if s.bounces[c] = p; p.Reset(size, 1) != nil {
			return // the others register all
		}
	}
}

// stop ends all that was posted.
func (s *executor) stop() error { return errors.Join(s.work.Stop(), s.out.Stop(), s.in.Stop()) }

func (s *executor) close() error {
	errs := []error{s.stop()}
	for _, p := range s.bounces {
		errs = append(errs, p.Close())
	}
	return errors.Join(append(errs, s.slots.Close())...)
}
