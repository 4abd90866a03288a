package health

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// reportSlow acts on the watchdog's verdict about an operation.
func (m *Monitor) reportSlow(operation uint64, v verdict) {
	switch {
	case operation&batchBit != 0:
		m.reportSlowBatch(operation&^batchBit, v.waited, v.expired)
	case v.expired > 0:
		m.abortOnTimeout(operation, v.expired)
	case v.warn:
		m.warnStraggler(operation, v.waited)
	case len(m.gen.Members) > 1:
		m.compareCalls(operation, m.queryStatus(callQuery, operation))
	}
}

// findStraggler queries all ranks and returns the one that is delaying collective seq, or -1 if
// there is none, with an explanation. It aborts the group if the ranks' calls do not match.
func (m *Monitor) findStraggler(seq uint64) (rank int, reason string) {
	if len(m.gen.Members) == 1 {
		return -1, "the group has no other ranks"
	}
	statuses := m.queryStatus(stragglerQuery, seq)
	m.compareCalls(seq, statuses)
	if len(statuses) == 0 {
		return -1, "no rank responded to a status query through the store"
	}
	var unresponsive, notEntered, behind, blocked []int
	for rank := range m.gen.Members {
		s, ok := statuses[rank]
		switch {
		case !ok:
			unresponsive = append(unresponsive, rank)
		case s.Running == 0 && s.Begun < seq:
			notEntered = append(notEntered, rank)
		case s.Running != 0 && s.Running < seq:
			behind = append(behind, rank)
		case s.Running == seq && s.Waiting == rank:
			blocked = append(blocked, rank)
		}
	}
	switch {
	case len(unresponsive) > 0:
		return unresponsive[0], fmt.Sprintf("no response from %s (stopped, overloaded or unreachable)", ranklist.Phrase(unresponsive))
	case len(notEntered) > 0:
		s := statuses[notEntered[0]]
		reason = fmt.Sprintf("not entered by %s; its last collective was #%d", ranklist.Phrase(notEntered), s.Begun)
		if s.Op != "" && s.Waiting >= 0 {
			reason += fmt.Sprintf(", and its %s is waiting for rank %d", s.Op, s.Waiting)
		}
		return notEntered[0], reason
	case len(behind) > 0:
		s := statuses[behind[0]]
		reason = fmt.Sprintf("still in %s #%d on %s", s.Op, s.Running, ranklist.Phrase(behind))
		if s.Waiting >= 0 {
			reason += fmt.Sprintf(", waiting for rank %d", s.Waiting)
		}
		return behind[0], reason
	case len(blocked) > 0:
		return blocked[0], fmt.Sprintf("Request.WaitEvent has not completed on %s", ranklist.Phrase(blocked))
	}
	return -1, "all ranks have entered it and are responsive; the network or a host is slow"
}

// compareCalls aborts the group if the ranks' fingerprints of collective seq differ. If a rank is
// still in an earlier collective, it compares that one too, because the other ranks may have
// completed it without noticing a mismatch.
func (m *Monitor) compareCalls(seq uint64, statuses map[int]status) {
	first, oldest := -1, seq
	for rank := range m.gen.Members {
		s := statuses[rank]
		if s.Running != 0 {
			oldest = min(oldest, s.Running)
		}
		switch {
		case s.Call == nil || s.CallSeq != seq: // the reply may be to a concurrent query
		case first < 0:
			first = rank
		case *s.Call != *statuses[first].Call:
			a, b := *statuses[first].Call, *s.Call
			a.Seq, b.Seq = seq, seq
			m.Publish(m.Attribute(mismatchError(first, a, rank, b)))
			return
		}
	}
	if oldest < seq {
		m.compareCalls(oldest, m.queryStatus(callQuery, oldest))
	}
}

// abortOnTimeout aborts the group because collective seq has exceeded timeout.
func (m *Monitor) abortOnTimeout(seq uint64, timeout time.Duration) {
	// It may have completed during the query.
	if rank, reason := m.findStraggler(seq); m.Progress.running() == seq {
		stage := ""
		if rank < 0 {
			stage = m.stage()
		}
		m.Publish(m.rankError(rank, stage, fmt.Errorf("%w after %v: %s", errs.ErrTimeout, timeout, reason)))
	}
}

// warnStraggler makes all ranks log the rank that is delaying collective seq.
func (m *Monitor) warnStraggler(seq uint64, waited time.Duration) {
	op, last := m.Progress.name(), m.gen.State().Notices[membership.Warning]
	rank, reason := m.findStraggler(seq)
	if m.Progress.running() != seq || m.Err() != nil {
		return
	}
	straggler := "the other ranks"
	if rank >= 0 {
		straggler = fmt.Sprintf("rank %d (%s)", rank, m.gen.Members[rank].Label())
	}
	text := fmt.Sprintf("%s #%d has been waiting for %s for %v: %s", op, seq, straggler, waited.Round(time.Second), reason)
	ctx, cancel := context.WithTimeout(m.ctx, PublishTimeout)
	defer cancel()
	if len(m.gen.Members) == 1 || m.gen.Post(ctx, membership.Warning, last, text) != nil {
		m.cfg.Logger.Warn(text, "rank", m.gen.Self) // not published, so log it locally
	}
}

// statusTimeout is how long ranks have to respond to a status query.
const statusTimeout = 2 * time.Second

// A status is a rank's response to a status query.
type status struct {
	Running uint64            // sequence number of the running collective, or 0
	Begun   uint64            // number of collectives started
	Op      string            // name of the running collective or point-to-point operation
	Waiting int               // the rank that it is waiting for, or -1
	Call    *wire.Fingerprint // of collective CallSeq, or nil
	CallSeq uint64
}

// reportSlowBatch logs the peer that batch seq is waiting for or, if it has exceeded timeout, aborts the
// group.
func (m *Monitor) reportSlowBatch(seq uint64, waited, timeout time.Duration) {
	expired := timeout > 0
	rank := m.WaitingFor()
	if m.Progress.runningBatch() != seq || m.Err() != nil || rank < 0 && !expired {
		return
	}
	if rank < 0 {
		m.Publish(m.Blame(m.gen.Self, fmt.Errorf("%w after %v", errs.ErrTimeout, timeout)))
		return
	}
	const reason = "the peer has not called the matching Send or Recv, or is waiting for another rank"
	if expired {
		m.Publish(m.Blame(rank, fmt.Errorf("%w after %v: %s", errs.ErrTimeout, timeout, reason)))
		return
	}
	text := fmt.Sprintf("send/recv has been waiting for rank %d (%s) for %v: %s",
		rank, m.gen.Members[rank].Label(), waited.Round(time.Second), reason)
	m.cfg.Logger.Warn(text, "rank", m.gen.Self)
}

// The kinds of status queries.
const (
	stragglerQuery = "straggler" // leads to a warning or an error
	callQuery      = "calls"
)

// queryStatus returns the statuses of the ranks that respond in time.
func (m *Monitor) queryStatus(kind string, seq uint64) map[int]status {
	ctx, cancel := context.WithTimeout(m.ctx, statusTimeout)
	defer cancel()
	statuses := map[int]status{}
	for rank, reply := range m.gen.Ask(ctx, fmt.Sprint(kind, " ", seq)) {
		if s := (status{}); json.Unmarshal([]byte(reply), &s) == nil {
			statuses[rank] = s
		}
	}
	return statuses
}

func (m *Monitor) reply(query membership.Notice) {
	s := status{Running: m.Progress.running(), Begun: m.Progress.Begun(), Waiting: m.WaitingFor()}
	s.Op, _ = m.Progress.Operation()
	var kind string
	_, _ = fmt.Sscan(query.Text, &kind, &s.CallSeq) // a malformed query gets no fingerprint
	m.watchdog.sawQuery(kind)
	s.Call = m.Progress.Call(s.CallSeq)
	b, _ := json.Marshal(s)                  // cannot fail: strings and numbers only
	_ = m.gen.Reply(m.ctx, query, string(b)) // the querying rank reports a missing reply
}
