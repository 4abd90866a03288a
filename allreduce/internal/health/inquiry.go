package health

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
	"github.com/ringo-ccl/ringo/internal/control/membership"
)

// A board is the part of the store through which ranks ask each other; see membership.Generation.
type board interface {
	State() membership.State
	Post(ctx context.Context, topic membership.Topic, last membership.Notice, text string) error
	Ask(ctx context.Context, text string) map[int]string
	Reply(ctx context.Context, query membership.Notice, status string) error
}

// An inquiry diagnoses a collective that takes too long: a waiting rank posts a query, and every rank replies with
// its status, even if its program is busy elsewhere. The replies show which rank is late. A rank whose calls differ
// from those in the query aborts the group first. It is safe for concurrent use.
type inquiry struct {
	*blamer
	ctx     context.Context // done when the group has stopped
	board   board
	related *Related
	abort   func(*errs.RankError) error

	reporting lifecycle.Mutex // serializes the queries for warnings and comparisons
}

// reportSlow acts on the watchdog's verdict about collective seq.
func (q *inquiry) reportSlow(seq uint64, v verdict) {
	if v.expired > 0 {
		q.abortOnTimeout(seq, v.expired)
		return
	}

	q.reporting.Lock()
	defer q.reporting.Unlock()
	switch {
	case v.warn:
		q.warnStraggler(seq, v.waited)
	case len(q.members) > 1: // the verdict is to compare the calls
		q.compareCalls()
	}
}

// abortOnTimeout aborts the group because collective seq has exceeded timeout.
func (q *inquiry) abortOnTimeout(seq uint64, timeout time.Duration) {
	e := q.timeoutError(seq, timedOutAfter(timeout), statusTimeout)
	if q.ops.Running() == seq { // or it has completed during the query
		q.abort(e)
	}
}

// timeoutError returns an error that wraps cause and names the rank that is delaying collective seq. The ranks have
// the given time to respond.
func (q *inquiry) timeoutError(seq uint64, cause error, patience time.Duration) *errs.RankError {
	late := q.findStraggler(seq, patience)
	err := fmt.Errorf("%w: %s", cause, late.reason)
	if late.awaited != nil {
		err = &indirectTimeout{err: err, awaited: *late.awaited}
	}

	// Without a straggler, what this rank was waiting for is the best clue.
	stage := ""
	if late.rank < 0 {
		stage = q.stage()
	}
	return q.rankError(late.rank, stage, err)
}

// warnStraggler makes all ranks log the rank that is delaying collective seq.
func (q *inquiry) warnStraggler(seq uint64, waited time.Duration) {
	// Read the notice before the query. If another rank posts a warning meanwhile, Post drops this one.
	previous := q.board.State().Notices[membership.Warning]
	name, _ := q.ops.Operation()
	late := q.findStraggler(seq, statusTimeout)
	if q.ops.Running() != seq || q.ctx.Err() != nil {
		return
	}

	who := "the other ranks"
	if late.rank >= 0 {
		who = q.Describe(late.rank).String()
	}
	text := fmt.Sprintf("%s #%d has been waiting for %s for %v: %s", name, seq, who, roundWait(waited), late.reason)

	if len(q.members) > 1 {
		ctx, cancel := context.WithTimeout(q.ctx, PublishTimeout)
		defer cancel()
		if err := q.board.Post(ctx, membership.Warning, previous, text); err == nil {
			return // Monitor.follow logs it on every rank, including this one
		}
	}
	q.log.Warn(text)
}

// A straggler is the rank that is delaying a collective.
type straggler struct {
	rank    int    // -1 if there is none
	reason  string // an explanation, even if rank is -1
	awaited *int   // the launch rank for which it is waiting before it can enter the collective, or nil
}

// findStraggler queries all ranks and returns the one that is delaying collective seq. The group is aborted
// instead if the ranks' calls do not match.
func (q *inquiry) findStraggler(seq uint64, patience time.Duration) straggler {
	if len(q.members) == 1 {
		return straggler{rank: -1, reason: "the group has no other ranks"}
	}

	statuses := q.ask(query{Straggler: true, History: q.history()}, patience)
	if len(statuses) == 0 {
		return straggler{rank: -1, reason: "no rank responded to a status query through the store"}
	}

	// A rank that has closed the group does not respond, but its departure tells how far it has come.
	for _, d := range q.board.State().Departures {
		if _, responded := statuses[d.Rank]; !responded && d.Final() {
			statuses[d.Rank] = status{Begun: d.Collectives, Waiting: -1}
		}
	}
	return q.pickStraggler(seq, statuses)
}

// pickStraggler returns the rank that is most likely delaying collective seq, given the ranks' statuses.
func (q *inquiry) pickStraggler(seq uint64, statuses map[int]status) straggler {
	var unresponsive, notEntered, behind, waitingForGPU []int
	for rank := range q.members {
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
		reason := fmt.Sprintf("no response from %s (stopped, overloaded or unreachable)", q.Phrase(unresponsive))
		return straggler{rank: unresponsive[0], reason: reason}

	case len(notEntered) > 0:
		s := statuses[notEntered[0]]
		reason := fmt.Sprintf("not entered by %s; its last collective was #%d", q.Phrase(notEntered), s.Begun)
		if s.Blocked != "" {
			reason += ", and its " + s.Blocked
		}
		return straggler{rank: notEntered[0], reason: reason, awaited: s.Awaited}

	case len(behind) > 0:
		s := statuses[behind[0]]
		reason := fmt.Sprintf("still in %s #%d on %s", s.Op, s.Running, q.Phrase(behind))
		if s.Waiting >= 0 {
			reason += fmt.Sprintf(", waiting for rank %d", q.LaunchRank(s.Waiting))
		}
		return straggler{rank: behind[0], reason: reason}

	case len(waitingForGPU) > 0:
		reason := fmt.Sprintf("Request.WaitEvent has not completed on %s", q.Phrase(waitingForGPU))
		return straggler{rank: waitingForGPU[0], reason: reason}
	}
	return straggler{rank: -1, reason: "all ranks have entered it and are responsive; the network or a host is slow"}
}

// compareCalls makes the other ranks abort the group if their latest calls differ from this rank's.
func (q *inquiry) compareCalls() { q.ask(query{History: q.history()}, statusTimeout) }

const (
	// statusTimeout is how long ranks have to respond to a status query.
	statusTimeout = 2 * time.Second
	// urgentStatusTimeout replaces it while the query holds up a call whose deadline has passed.
	urgentStatusTimeout = time.Second
)

// A query asks all ranks for their status.
type query struct {
	Straggler bool    `json:",omitempty"` // it leads to a warning or an error, and does not only compare the calls
	History   history // of the rank that asks
}

// parseQuery decodes the text of a notice. A malformed query is empty, and still gets a reply.
func parseQuery(text string) *query {
	asked := new(query)
	_ = json.Unmarshal([]byte(text), asked)
	return asked
}

// A status is a rank's response to a query.
type status struct {
	Running uint64 // sequence number of the running collective, or 0
	Begun   uint64 // number of collectives started
	Op      string // name of the running collective or point-to-point operation
	Waiting int    // the rank that it is waiting for, or -1
	Blocked string // describes a wait in any group of the process, or is ""
	Awaited *int   // the launch rank that Blocked names, or nil
}

// ask returns the statuses of the ranks that respond in time. If another rank asks at the same moment, only one
// of their histories is posted. A rank that stays stalled posts its own later; see collectiveClock.sawQuery.
func (q *inquiry) ask(asked query, patience time.Duration) map[int]status {
	ctx, cancel := context.WithTimeout(q.ctx, patience)
	defer cancel()
	text, _ := json.Marshal(asked) // cannot fail: numbers and bytes only
	replies := q.board.Ask(ctx, string(text))

	statuses := map[int]status{}
	for rank, reply := range replies {
		var s status
		if err := json.Unmarshal([]byte(reply), &s); err == nil {
			statuses[rank] = s
		}
	}
	return statuses
}

// reply answers the query of any rank, including this one, that the given notice holds.
func (q *inquiry) reply(notice membership.Notice, asked *query) {
	// This comes first, so that the rank that asks does not report a timeout instead.
	state := q.board.State()
	if err := cmp.Or(q.findMismatch(&asked.History), q.findMismatchWithClosed(&state)); err != nil {
		q.abort(q.Attribute(err))
		return
	}

	s := status{Running: q.ops.Running(), Begun: q.ops.Begun(), Waiting: q.ops.WaitingFor()}
	s.Op, _ = q.ops.Operation()
	if blocked, op, peer := q.related.blockedGroup(q.blamer); blocked != nil {
		awaited := blocked.LaunchRank(peer)
		s.Awaited = &awaited
		s.Blocked = fmt.Sprintf("%s%s is waiting for rank %d", op, blocked.inGroup(), awaited)
	}

	text, _ := json.Marshal(s)                     // cannot fail: strings and numbers only
	_ = q.board.Reply(q.ctx, notice, string(text)) // the querying rank reports a missing reply
}

// roundWait rounds the duration in a warning to seconds, or to milliseconds if it is shorter than one.
func roundWait(d time.Duration) time.Duration {
	if d < time.Second {
		return d.Round(time.Millisecond)
	}
	return d.Round(time.Second)
}
