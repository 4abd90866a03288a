package health

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// A collective that takes too long is diagnosed through the store: a waiting rank posts a query, and
// the monitor of every rank replies with its status, even if that rank is busy elsewhere. The replies
// show which rank is late, or that the ranks are in different calls.

// reportSlow acts on the watchdog's verdict about collective seq.
func (m *Monitor) reportSlow(seq uint64, v verdict) {
	switch {
	case v.expired > 0:
		m.abortOnTimeout(seq, v.expired)
	case v.warn:
		m.warnStraggler(seq, v.waited)
	case len(m.gen.Members) > 1: // the verdict is to compare the calls
		statuses := m.queryStatus(callQuery, seq)
		m.compareCalls(seq, statuses)
	}
}

// abortOnTimeout aborts the group because collective seq has exceeded timeout.
func (m *Monitor) abortOnTimeout(seq uint64, timeout time.Duration) {
	late := m.findStraggler(seq)
	if m.Ops.Running() != seq { // it completed during the query
		return
	}

	err := fmt.Errorf("%w after %v: %s", errs.ErrTimeout, timeout, late.reason)
	if late.awaited != nil {
		err = &indirectTimeout{err: err, awaited: *late.awaited}
	}

	// Without a straggler, what this rank was waiting for is the best clue.
	stage := ""
	if late.rank < 0 {
		stage = m.stage()
	}
	m.Publish(m.rankError(late.rank, stage, err))
}

// reportTimeout calls Config.OnTimeout if cause is a timeout, and this process is waiting for another. The
// rank that cause names may be waiting too, so the launcher follows these reports to one that is not.
func (m *Monitor) reportTimeout(cause error) {
	e, ok := errors.AsType[*errs.RankError](cause)
	if !ok || !errors.Is(e, errs.ErrTimeout) || m.cfg.OnTimeout == nil {
		return
	}

	waitsForStraggler := m.Ops.Running() != 0 && e.Rank >= 0 && e.Rank != m.gen.Self
	if !waitsForStraggler {
		if group, _, peer := m.blockedGroup(); group != nil {
			m.cfg.OnTimeout(group.LaunchRank(peer))
		}
		return
	}

	// Report the straggler, not the neighbor from which this rank expects data. If the straggler is itself
	// waiting, report the process that it waits for: the launcher may kill it before it can do so.
	awaited := e.LaunchRank
	if timeout, ok := errors.AsType[*indirectTimeout](e.Err); ok {
		awaited = timeout.awaited
	}
	m.cfg.OnTimeout(awaited)
}

// warnStraggler makes all ranks log the rank that is delaying collective seq.
func (m *Monitor) warnStraggler(seq uint64, waited time.Duration) {
	// Read the notice before the query. If another rank posts a warning meanwhile, Post drops this one.
	previous := m.gen.State().Notices[membership.Warning]
	name, _ := m.Ops.Operation()
	late := m.findStraggler(seq)
	if m.Ops.Running() != seq || m.stopped() {
		return
	}

	who := "the other ranks"
	if late.rank >= 0 {
		who = m.Describe(late.rank).String()
	}
	text := fmt.Sprintf("%s #%d has been waiting for %s for %v: %s", name, seq, who, roundWait(waited), late.reason)

	if len(m.gen.Members) > 1 {
		ctx, cancel := context.WithTimeout(m.ctx, PublishTimeout)
		defer cancel()
		if err := m.gen.Post(ctx, membership.Warning, previous, text); err == nil {
			return // follow logs it on every rank, including this one
		}
	}
	m.log.Warn(text)
}

// A straggler is the rank that is delaying a collective.
type straggler struct {
	rank    int    // -1 if there is none
	reason  string // an explanation, even if rank is -1
	awaited *int   // the launch rank for which it is waiting before it can enter the collective, or nil
}

// findStraggler queries all ranks and returns the one that is delaying collective seq. It aborts the group
// if the ranks' calls do not match.
func (m *Monitor) findStraggler(seq uint64) straggler {
	if len(m.gen.Members) == 1 {
		return straggler{rank: -1, reason: "the group has no other ranks"}
	}

	statuses := m.queryStatus(stragglerQuery, seq)
	m.compareCalls(seq, statuses)
	if len(statuses) == 0 {
		return straggler{rank: -1, reason: "no rank responded to a status query through the store"}
	}
	return m.pickStraggler(seq, statuses)
}

// pickStraggler returns the rank that is most likely delaying collective seq, given the ranks' statuses.
func (m *Monitor) pickStraggler(seq uint64, statuses map[int]status) straggler {
	var unresponsive, notEntered, behind, waitingForGPU []int
	for rank := range m.gen.Members {
		s, responded := statuses[rank]
		switch {
		case !responded:
			unresponsive = append(unresponsive, rank)
		case s.Running == 0 && s.Begun < seq:
			notEntered = append(notEntered, rank)
		case s.Running != 0 && s.Running < seq:
			behind = append(behind, rank)
		case s.Running == seq && s.Waiting == rank:
			waitingForGPU = append(waitingForGPU, rank)
		}
	}

	// The classes are in order of suspicion, because a rank in one may be holding up those in the next.
	switch {
	case len(unresponsive) > 0:
		reason := fmt.Sprintf("no response from %s (stopped, overloaded or unreachable)", m.Phrase(unresponsive))
		return straggler{rank: unresponsive[0], reason: reason}

	case len(notEntered) > 0:
		s := statuses[notEntered[0]]
		reason := fmt.Sprintf("not entered by %s; its last collective was #%d", m.Phrase(notEntered), s.Begun)
		if s.Blocked != "" {
			reason += ", and its " + s.Blocked
		}
		return straggler{rank: notEntered[0], reason: reason, awaited: s.Awaited}

	case len(behind) > 0:
		s := statuses[behind[0]]
		reason := fmt.Sprintf("still in %s #%d on %s", s.Op, s.Running, m.Phrase(behind))
		if s.Waiting >= 0 {
			reason += fmt.Sprintf(", waiting for rank %d", m.LaunchRank(s.Waiting))
		}
		return straggler{rank: behind[0], reason: reason}

	case len(waitingForGPU) > 0:
		reason := fmt.Sprintf("Request.WaitEvent has not completed on %s", m.Phrase(waitingForGPU))
		return straggler{rank: waitingForGPU[0], reason: reason}
	}
	return straggler{rank: -1, reason: "all ranks have entered it and are responsive; the network or a host is slow"}
}

// compareCalls aborts the group if the ranks' fingerprints of collective seq differ. If a rank is
// still in an earlier collective, it compares that one too, because the other ranks may have
// completed it without noticing a mismatch.
func (m *Monitor) compareCalls(seq uint64, statuses map[int]status) {
	if err := m.findMismatch(seq, statuses); err != nil {
		m.Publish(m.Attribute(err))
		return
	}

	oldest := seq
	for rank := range m.gen.Members {
		if running := statuses[rank].Running; running != 0 {
			oldest = min(oldest, running)
		}
	}
	if oldest < seq {
		earlier := m.queryStatus(callQuery, oldest)
		m.compareCalls(oldest, earlier)
	}
}

// findMismatch returns an error for the first two ranks whose fingerprints of collective seq differ,
// or nil.
func (m *Monitor) findMismatch(seq uint64, statuses map[int]status) error {
	reference := -1 // the first rank with a fingerprint
	for rank := range m.gen.Members {
		s := statuses[rank]
		if s.Call == nil || s.CallSeq != seq { // the reply may be to a concurrent query
			continue
		}
		if reference < 0 {
			reference = rank
			continue
		}

		expected, actual := *statuses[reference].Call, *s.Call
		if actual != expected {
			return m.mismatchError(m.LaunchRank(reference), expected, m.LaunchRank(rank), actual)
		}
	}
	return nil
}

// statusTimeout is how long ranks have to respond to a status query.
const statusTimeout = 2 * time.Second

// The kinds of status queries. The text of a query is "KIND SEQ".
const (
	stragglerQuery = "straggler" // leads to a warning or an error
	callQuery      = "calls"     // only compares the calls
)

// A status is a rank's response to a status query.
type status struct {
	Running uint64            // sequence number of the running collective, or 0
	Begun   uint64            // number of collectives started
	Op      string            // name of the running collective or point-to-point operation
	Waiting int               // the rank that it is waiting for, or -1
	Blocked string            // describes a wait in any group of the process, or is ""
	Awaited *int              // the launch rank that Blocked names, or nil
	Call    *wire.Fingerprint // of collective CallSeq, or nil
	CallSeq uint64            // the collective that the query asked about
}

// queryStatus returns the statuses of the ranks that respond in time.
func (m *Monitor) queryStatus(kind string, seq uint64) map[int]status {
	ctx, cancel := context.WithTimeout(m.ctx, statusTimeout)
	defer cancel()
	replies := m.gen.Ask(ctx, fmt.Sprintf("%s %d", kind, seq))

	statuses := map[int]status{}
	for rank, reply := range replies {
		var s status
		if err := json.Unmarshal([]byte(reply), &s); err == nil {
			statuses[rank] = s
		}
	}
	return statuses
}

// reply answers the queryStatus of any rank, including this one.
func (m *Monitor) reply(query membership.Notice) {
	var kind string
	var seq uint64
	_, _ = fmt.Sscan(query.Text, &kind, &seq) // a malformed query gets no fingerprint
	m.watchdog.sawQuery(kind)

	s := status{
		Running: m.Ops.Running(),
		Begun:   m.Ops.Begun(),
		Waiting: m.Ops.WaitingFor(),
		Call:    m.Ops.Call(seq),
		CallSeq: seq,
	}
	s.Op, _ = m.Ops.Operation()
	if blocked, op, peer := m.blockedGroup(); blocked != nil {
		awaited := blocked.LaunchRank(peer)
		s.Awaited = &awaited
		s.Blocked = fmt.Sprintf("%s%s is waiting for rank %d", op, blocked.inGroup(), awaited)
	}

	text, _ := json.Marshal(s)                  // cannot fail: strings and numbers only
	_ = m.gen.Reply(m.ctx, query, string(text)) // the querying rank reports a missing reply
}

// roundWait rounds the duration in a warning to seconds, or to milliseconds if it is shorter than one.
func roundWait(d time.Duration) time.Duration {
	if d < time.Second {
		return d.Round(time.Millisecond)
	}
	return d.Round(time.Second)
}
