package health

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/observe"
)

// A board is the part of the store through which ranks ask each other; see membership.Generation.
type board interface {
	State() membership.State
	Post(ctx context.Context, topic membership.Topic, last membership.Notice, text string) (posted bool, err error)
	Ask(ctx context.Context, to membership.Address, text string) iter.Seq[membership.Answers]
	Reply(ctx context.Context, query membership.Notice, status string) error
}

// An inquiry diagnoses a call that takes too long: a waiting rank posts a query, and every rank of the group
// replies with its status, even if its program is busy elsewhere. If the replies show that a late rank is
// waiting in another group, the inquiry asks that group too. chain.go then finds the straggler. A rank whose
// collectives differ from those in the query aborts the group before it replies. An inquiry is safe for
// concurrent use.
//
// The query goes through the store, and to all ranks at once. Asking each rank on the control channel would
// take a quadratic number of connections when all ranks of a collective time out together. Asking only the peer
// whose data is needed next, and then that peer's peer, would walk around the whole ring, one query at a time.
//
// The inquiry runs before the failed call returns. If it ran only when the program inspects the error, polling
// with a short deadline would cost nothing. But errors.As would then block on the network, and would see the
// job at a later time than the timeout did.
type inquiry struct {
	*blamer
	ctx     context.Context // done when the group has stopped
	board   board
	related *Related
	status  func() status
	abort   func(*errs.RankError) error

	reporting progress.Mutex // serializes the queries for warnings and comparisons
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
	e := q.timeoutError(seq, q.ops.SinceStart(seq), timedOutAfter(timeout), statusTimeout)
	if q.ops.Running() == seq { // or it has completed during the query
		q.abort(e)
	}
}

// timeoutError returns an error that wraps cause and names the rank that is delaying collective seq. waited is the
// length of the delay, and patience is how long the ranks have to respond.
func (q *inquiry) timeoutError(seq uint64, waited time.Duration, cause error, patience time.Duration) *errs.RankError {
	q.related.timeouts.Add(1)
	late := q.findCollectiveStraggler(seq, waited, patience)

	// Without a straggler, what this rank was waiting for is the best clue.
	stage := ""
	if late.member == nil {
		stage = q.stage()
	}
	return q.blameStraggler(late, stage, cause)
}

// overdue returns an error that wraps cause and names the rank that is delaying the message of wait. The ranks have the
// given time to respond.
func (q *inquiry) overdue(ctx context.Context, wait Wait, cause error, patience time.Duration) *errs.RankError {
	q.related.timeouts.Add(1)
	late := q.findStraggler(ctx, q.messageCall(wait), observe.Now().Sub(wait.Began), patience)
	return q.messageError(late, wait, cause)
}

// warnStraggler makes all ranks log the rank that is delaying collective seq.
func (q *inquiry) warnStraggler(seq uint64, waited time.Duration) {
	// Several ranks may be about to warn of the same delay. Read the current warning before the query: if another
	// rank replaces it meanwhile, Post drops this rank's warning, and only one is logged.
	previous := q.board.State().Notices[membership.Warning]
	name, _ := q.ops.Operation()
	late := q.findCollectiveStraggler(seq, q.ops.SinceStart(seq), statusTimeout)
	if q.ops.Running() != seq || q.ctx.Err() != nil {
		return
	}

	who := "the other ranks"
	if late.member != nil {
		who = q.describeMember(late.member).String()
	}
	text := fmt.Sprintf("%s #%d has been waiting for %s for %v: %s", name, seq, who, roundWait(waited), late.reason)

	if len(q.members) > 1 {
		ctx, cancel := context.WithTimeout(q.ctx, PublishTimeout)
		defer cancel()
		if _, err := q.board.Post(ctx, membership.Warning, previous, text); err == nil {
			return // Monitor.follow logs it on every rank, including this one
		}
	}
	q.log.Warn(text)
}

// findCollectiveStraggler is findStraggler for collective seq. The group is aborted instead if the ranks' collectives
// do not match.
func (q *inquiry) findCollectiveStraggler(seq uint64, waited, patience time.Duration) straggler {
	name, _ := q.ops.Operation()
	return q.findStraggler(q.ctx, q.newCall(collectiveCall, name, seq), waited, patience)
}

// findStraggler returns the process that is delaying c, which has been waiting for the time waited. It asks the
// group of c, and then each further group to which the answers lead. patience limits the whole search, not each
// query.
func (q *inquiry) findStraggler(ctx context.Context, c call, waited, patience time.Duration) straggler {
	if len(q.members) == 1 {
		return straggler{reason: "the group has no other ranks"}
	}

	if state := q.board.State(); state.Storeless() {
		return straggler{reason: "the store is unavailable, so the other ranks cannot be asked which of them is late"}
	}

	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	start := time.Now()
	s := survey{}
	var askedEarly []*answers
	updates := make(chan func())
	for {
		result := s.conclude(&c, waited)
		if result.final {
			return result.straggler
		}

		for _, address := range result.unasked {
			group := &answers{statuses: map[int]*status{}, left: map[int]uint64{}}
			s[address] = group
			if time.Since(start) <= patience/2 {
				askedEarly = append(askedEarly, group)
			}
			asking.Go(func() { q.collect(ctx, address, c.Kind == collectiveCall, group, updates) })
		}

		select {
		case update := <-updates:
			update()
		case <-ctx.Done():
			// A missing reply counts against a rank only if the rank had at least half of patience to answer, and if
			// some rank of its group has answered, which shows that the store works.
			hadTime := errors.Is(ctx.Err(), context.DeadlineExceeded)
			for _, group := range askedEarly {
				group.overdue = hadTime && len(group.statuses) > 0
			}
			return s.conclude(&c, waited).straggler
		}
	}
}

// collect queries the group at address until ctx is done, to fill group with the answers. Only the goroutine in
// findStraggler may access group, so collect sends it a function on updates for each batch of answers.
// forCollective says whether the delayed call is a collective; see query.Straggler.
func (q *inquiry) collect(ctx context.Context, address membership.Address, forCollective bool, group *answers, updates chan<- func()) {
	var asked query
	if address == q.address {
		asked = query{Straggler: forCollective, History: q.history()}
	}

	for arrived := range q.board.Ask(ctx, address, asked.String()) {
		select {
		case updates <- func() { group.add(arrived) }:
		case <-ctx.Done():
			return
		}
	}
}

// add adds the answers that have arrived. It ignores malformed ones.
func (a *answers) add(arrived membership.Answers) {
	if arrived.Replaced {
		a.replaced = true
		return
	}

	a.members = arrived.Members
	for _, d := range arrived.Left {
		a.left[d.Rank] = d.Collectives
	}
	for rank, reply := range arrived.Replies {
		s := new(status)
		if err := json.Unmarshal([]byte(reply), s); err == nil {
			a.statuses[rank] = s
		}
	}
}

// compareCalls makes the other ranks abort the group if their latest calls differ from this rank's. It returns when
// all have replied, or statusTimeout has passed.
//
// If two ranks ask at the same moment, only one of their histories is posted. If the other rank's collective
// remains stalled, it posts its history at a later comparison; see collectiveClock.sawQuery.
func (q *inquiry) compareCalls() {
	ctx, cancel := context.WithTimeout(q.ctx, statusTimeout)
	defer cancel()

	replied := map[int]bool{}
	for arrived := range q.board.Ask(ctx, q.address, query{History: q.history()}.String()) {
		for rank := range arrived.Replies {
			replied[rank] = true
		}
		if len(replied) == len(q.members) {
			return
		}
	}
}

const (
	// statusTimeout is how long ranks have to respond to a status query.
	statusTimeout = 2 * time.Second
	// urgentStatusTimeout is the shorter limit for a call whose deadline has already passed, and whose return the
	// query delays.
	urgentStatusTimeout = time.Second
)

// A query asks all ranks for their status.
type query struct {
	Straggler bool    `json:",omitempty"` // it leads to a warning or an error about a collective of the group
	History   history // of the rank that asks
}

// parseQuery decodes the text of a notice. A malformed query is empty, and still gets a reply.
func parseQuery(text string) *query {
	asked := new(query)
	_ = json.Unmarshal([]byte(text), asked)
	return asked
}

// String returns the text of the notice.
func (asked query) String() string {
	text, _ := json.Marshal(asked) // cannot fail: numbers and bytes only
	return string(text)
}

// reply answers the query of any rank, including this one, that the given notice holds.
func (q *inquiry) reply(ctx context.Context, notice membership.Notice, asked *query) {
	// Compare the calls before replying. After a mismatch, the asking rank then gets ErrMismatch from the abort,
	// and not a misleading timeout.
	if isRunning := q.ctx.Err() == nil; isRunning {
		state := q.board.State()
		if err := cmp.Or(q.findMismatch(&asked.History), q.findMismatchWithClosed(&state)); err != nil {
			q.abort(q.Attribute(err))
			return
		}
	}

	text, _ := json.Marshal(q.status())          // cannot fail: strings and numbers only
	_ = q.board.Reply(ctx, notice, string(text)) // the querying rank reports a missing reply
}

// roundWait rounds the duration in a warning to seconds, or to milliseconds if it is shorter than one.
func roundWait(d time.Duration) time.Duration {
	if d < time.Second {
		return d.Round(time.Millisecond)
	}
	return d.Round(time.Second)
}
