package health

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// A receive from any source does not say which rank it needs, so it cannot fail just because one has
// left: the workers of a pool leave one by one. But if a worker leaves without the result that it owes, the
// coordinator waits forever, and the other workers wait for the coordinator. The group is therefore aborted
// once a rank has left and all others are idle: in a blocking call, with no data moving, and using next to
// no CPU time. The last condition spares a rank that computes while another goroutine waits for a message.

// idleCPUShare is the inverse of the share of one CPU above which a process is not idle.
const idleCPUShare = 20

// A stall summarizes the blocking calls of this rank whose clocks have advanced in one poll.
type stall struct {
	waited    time.Duration // by the latest of them
	activity  uint64        // see MessageEngine.Waits
	anySource bool          // one of them receives from any source
}

func (s *stall) add(wait Wait, waited time.Duration) {
	if !wait.Blocking {
		return
	}
	if s.waited == 0 || waited < s.waited {
		s.waited = waited
	}
	s.anySource = s.anySource || wait.Peer < 0
}

// An idleDetector decides whether this rank is idle. It measures in periods, so that the answer is the
// result of the latest complete one.
type idleDetector struct {
	idle atomic.Bool // the other fields belong to the goroutine watch

	activity uint64        // at the previous poll
	period   time.Duration // the part of the current one that has passed
	startCPU time.Duration // of the process, at its start
}

// poll reports whether a period of the given length has ended, throughout which the rank was idle.
func (d *idleDetector) poll(s stall, elapsed, length time.Duration) bool {
	moved := s.activity != d.activity
	d.activity = s.activity
	if moved || s.waited == 0 || s.waited < d.period {
		d.idle.Store(false)
		d.period = 0
		return false
	}

	cpu, known := hostinfo.CPUTime()
	if d.period == 0 {
		d.startCPU = cpu
	}
	d.period += elapsed
	if d.period < length {
		return false
	}

	idle := known && cpu-d.startCPU < d.period/idleCPUShare
	d.idle.Store(idle)
	d.period = 0
	return idle
}

// checkDeadlock asks the other ranks whether they are idle too, if this one is and may be waiting for a
// rank that has left.
func (m *Monitor) checkDeadlock(s stall, elapsed time.Duration) {
	idle := m.idleness.poll(s, elapsed, m.cfg.PeerTimeout/4)
	if !idle || !s.anySource {
		return
	}
	departures := m.gen.State().Departures
	if len(departures) == 0 || !m.reporting.TryLock() {
		return
	}

	m.tasks.Go(func() {
		defer m.reporting.Unlock()
		statuses := m.queryStatus(callQuery, 0)
		if e := m.deadlockError(statuses, departures); e != nil && m.idleness.idle.Load() {
			m.Publish(e)
		}
	})
}

// deadlockError returns an error if every rank has either departed or reported that it is idle.
func (m *Monitor) deadlockError(statuses map[int]status, departures []membership.Departure) *errs.RankError {
	var departed []int
	for rank := range m.gen.Members {
		hasDeparted := slices.ContainsFunc(departures, func(d membership.Departure) bool { return d.Rank == rank })
		switch {
		case hasDeparted:
			departed = append(departed, rank)
		case !statuses[rank].Idle:
			return nil
		}
	}

	culprit := -1
	if len(departed) == 1 {
		culprit = departed[0]
	}
	err := fmt.Errorf("%w: %s closed the group, and all other ranks are idle and waiting for messages",
		errs.ErrPeerLeft, m.Phrase(departed))
	return m.rankError(culprit, m.waitingStage(-1), err)
}
