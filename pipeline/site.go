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

// site is where a flow's sub-chunks are worked on: the processor, or a device. It has the slots there, and the queues that add and copy.
// The loop does not ask which it is.
type site struct {
	slots     staging.Slots
	newBounce staging.Source // makes the slots that messages pass through when the transport does not know their memory
	bounces   map[*channel]*staging.Slots
	room      int              // bytes that slots may take
	work      *staging.Queue   // adds
	out       *staging.Queue   // copies from the job's buffers to slots
	in        *staging.Queue   // copies from slots to the job's buffers
	near      reduce.Device    // whose memory slots and buffers are; nil: the host's
	hosted    bool             // the buffers are a device's, but the slots are the host's
	queues    []*staging.Queue // all three
	told      bool             // that messages pass the host although this is near a device
}

// maxStaged is how many bytes slots take that stand in for buffers, unless a single window needs more.
const maxStaged = 32 << 20

// errNoRoom says that a device has no memory for a flow's slots.
var errNoRoom = errors.New("no memory for slots")

// openQueues opens those of a device that adds.
func (s *site) openQueues(d reduce.Device, m *trace.Meter) (err error) {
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

// newSite makes the site of the processor. Each channel has slots of its own to pass through, so that none waits for another's peer.
func newSite(tr transport.Transport, pool *mem.Pool, m *trace.Meter) *site {
	s := &site{newBounce: staging.FromPool(tr, pool), bounces: map[*channel]*staging.Slots{}, room: pool.Stats().Limit / 4 * 3,
		work: staging.ProcessorQueue(m, trace.Reducing), out: staging.ProcessorQueue(m, trace.Copying), in: staging.ProcessorQueue(m, trace.Copying)}
	s.slots.From = s.newBounce
	s.queues = []*staging.Queue{s.work, s.in, s.out}
	return s
}

// queueOf is the queue that does o.
func (s *site) queueOf(o *program.Op) *staging.Queue {
	switch {
	case o.Kind == program.Fold:
		return s.work
	case o.To.In == program.Slot:
		return s.out
	}
	return s.in
}

// busy says that a device is at work.
func (s *site) busy() bool { return slices.ContainsFunc(s.queues, (*staging.Queue).Busy) }

// open makes the slots of the flow that begins, and decides how much of it is in flight. Depths and windows change no result, and may
// differ between ranks.
//
// One source, as in a ring, needs room for two windows only: number n of what a rank sends meets number n of what the next receives, and a
// sub-chunk received as number n is sent as number n plus a window. Summed around the ring both advance together, so some rank always holds
// at most a window of them, and can go on. Copies of a source take their slots when a window begins, and need them all.
func (s *site) open(l *loop) error {
	l.depth, l.inFlight = l.cfg.Depth, min(windowsInFlight, max(1, l.units.windows))
	need := func() int {
		windows := l.inFlight
		if len(l.recvs) == 1 && !l.staged {
			windows = min(windows, 2)
		}
		return slots(l.depth, len(l.recvs), windows*l.units.each*l.flow.Held)
	}
	room := staging.Fitting(s.room, l.units.slot)
	for need() > room && l.depth > 1 {
		l.depth--
	}
	for need() > room && l.inFlight > 1 {
		l.inFlight--
	}
	want := min(need(), l.flow.Slots*l.units.each*l.units.windows)
	if err := s.slots.Cut(l.units.slot, want); err != nil && want > 0 {
		return s.refused(err)
	}
	loose := slices.ContainsFunc(s.slots.Blocks(), func(b staging.Block) bool { return staging.IsLoose(b.Region) })
	if loose || !l.staged && (staging.IsLoose(l.job.Source.Region) || staging.IsLoose(l.job.Result.Region)) {
		return s.openBounces(l, slices.Concat(l.sends, l.recvs), loose)
	}
	return nil
}

// openBounces gives channels as many slots as they have sub-chunks in flight. On the host it may be fewer, and none where only buffers are
// to pass through: it can register these instead.
func (s *site) openBounces(l *loop, channels []*channel, needed bool) error {
	for _, c := range channels {
		p := s.bounces[c]
		if p == nil {
			p = &staging.Slots{From: s.newBounce}
			s.bounces[c] = p
		}
		c.bounces = p
		want := l.depth * len(c.conns)
		if s.near == nil {
			want = min(want, max(1, s.room/4/l.units.slot/len(channels)))
		}
		if err := p.Cut(l.units.slot, want); err != nil && (s.near != nil || needed && p.Count() == 0) {
			return s.refused(err)
		}
	}
	return nil
}

// refused is the error of a flow that cannot begin here.
func (s *site) refused(err error) error {
	if s.near == nil {
		return err
	}
	return fmt.Errorf("%w: %w", errNoRoom, err)
}

// reserve gives the channels of a new peer a slot, if there is memory for that.
func (s *site) reserve(size int, channels ...*channel) {
	for _, c := range channels {
		p := &staging.Slots{From: s.newBounce}
		if s.bounces[c] = p; p.Cut(size, 1) != nil {
			return // the others register all
		}
	}
}

// stop ends all that was posted.
func (s *site) stop() error { return errors.Join(s.work.Stop(), s.out.Stop(), s.in.Stop()) }

func (s *site) close() error {
	errs := []error{s.stop()}
	for _, p := range s.bounces {
		errs = append(errs, p.Close())
	}
	return errors.Join(append(errs, s.slots.Close())...)
}
