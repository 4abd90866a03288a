package ddp

// When a rank fails, a collective can succeed on some survivors and fail on others. If the successful ranks
// updated their weights, the replicas would differ, and training runtimes cannot undo an update.
//
// Every collective call of a Job is therefore a transaction. The ranks exchange a status, compute a result
// without overwriting their inputs, and then pass a barrier. A rank that passes the barrier commits: it
// counts the transaction as complete. By then all ranks hold the result, because all have entered the
// barrier.
//
// After a failure, the survivors therefore only have to compare their numbers of commits. Suppose that rank 2
// dies during the barrier of transaction 8, which succeeds on rank 0 and fails on rank 1. In the recovery, rank
// 1 sees that rank 0 has 8 commits, and commits the result that it already holds. If neither had committed,
// both would repeat the transaction.
//
// Without the barrier, the survivors would have to send the latest result to the ranks that have missed it.
// That needs another copy of the gradients, and a transfer that can itself fail.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// A status is what each rank sends to all others at the start of a transaction.
type status struct {
	history
	commits, step, joinedAt int64
	samples                 int64
	shards                  int64        // the number of ranks among which this rank has divided the batch
	sum                     float64      // of Mean
	note                    adapter.Note // of control.Exchange
	samplers                samplerSummary
	layout                  uint32 // of a reducer
	checksum                uint32 // of the state, if checked is set
	call                    call
	origin                  origin
	checked                 bool
	stop, leave, save       bool // requests
	waitedOut               bool // see stepStart.deadline
	writing                 bool // the result of a StartCheckpoint has yet to be returned
}

// A history holds facts that all ranks must know. Its fields only grow, and in every exchange each rank takes
// the maximum of each field over all ranks. The facts need no barrier. If a rank misses one because of a
// failure, the greeting that tells it to commit also carries the history. Transactions are numbered from 1, so
// 0 means never.
type history struct {
	admissions      int64
	changedIn       int64 // the latest transaction in which the ranks with the state changed; see regroup.go
	closeSeenIn     int64 // the latest transaction in which a rank was seen to close; see control.FailAfterClose
	durableIn       int64 // the latest transaction whose checkpoint is durable
	durableSteps    int64 // one more than the step of that checkpoint
	leaveSeenIn     int64 // the latest Next in which a rank left
	saveRequestedIn int64 // the latest Next that saw a request to save
	savedIn         int64 // the latest Save
	sharded         bool  // the state has parts; see Tensor.Part
	advanced        bool  // the state is no longer the initial one
}

func (h *history) merge(other history) {
	h.admissions = max(h.admissions, other.admissions)
	h.changedIn = max(h.changedIn, other.changedIn)
	h.closeSeenIn = max(h.closeSeenIn, other.closeSeenIn)
	h.durableIn = max(h.durableIn, other.durableIn)
	h.durableSteps = max(h.durableSteps, other.durableSteps)
	h.leaveSeenIn = max(h.leaveSeenIn, other.leaveSeenIn)
	h.saveRequestedIn = max(h.saveRequestedIn, other.saveRequestedIn)
	h.savedIn = max(h.savedIn, other.savedIn)
	h.sharded = h.sharded || other.sharded
	h.advanced = h.advanced || other.advanced
}

// A call identifies the method that a rank is in, so that ranks that are out of step get a clear error.
type call uint8

const (
	callNext call = iota
	callReduce
	callExchange
	callMean
	callDo
	callSync
	callCheck
	callSave
	callClose
	callResume
	callResumeParts
	callVerify
	callStartCheckpoint
	callWaitCheckpoint
)

func (c call) String() string {
	return [...]string{
		callNext:            "starting a step",
		callReduce:          "reducing gradients",
		callExchange:        "training or evaluating through an adapter",
		callMean:            "computing a mean",
		callDo:              "evaluating or in Job.Do",
		callSync:            "copying new state",
		callCheck:           "comparing the state",
		callSave:            "saving",
		callClose:           "closing",
		callResume:          "resuming",
		callResumeParts:     "resuming a state with parts",
		callVerify:          "starting a step after a checkpoint",
		callStartCheckpoint: "starting a checkpoint",
		callWaitCheckpoint:  "waiting for a checkpoint",
	}[c]
}

// origin says where a rank's state comes from. A higher value makes a better source for the other ranks.
type origin uint8

const (
	late       origin = iota // its own initial state; it is joining a job that was already running
	initial                  // its own initial state; the job has not had its first Next
	replicated               // the job's common state
)

// errDeparture means that other ranks are about to leave the group.
var errDeparture = errors.New("a rank left")

// transact runs a transaction. It calls attempt and, after a failure, recovers and calls attempt again in the
// new group. It returns nil once attempt has succeeded on this rank, or is known to have succeeded on another.
func (j *Job) transact(ctx context.Context, attempt func() error) error {
	j.retries = 0

	// recover also advances j.commits, if another survivor has committed this transaction.
	before := j.commits
	for j.commits == before {
		if j.regrouping() && !j.inNext { // in Next, this very transaction regroups
			return j.regroup(ctx)
		}

		j.attempting = true
		err := attempt()
		j.attempting = false // not deferred: after a panic, Close must not start a collective

		if err == nil {
			j.commits++
			break
		}

		if errors.Is(err, errDeparture) {
			j.awaitDeparture(ctx)
		}
		if err := j.recover(ctx, err); err != nil {
			return err
		}
		if j.Joining() { // the commits of the others are not those of this call
			before = j.commits
		}
	}
	return nil
}

// awaitDeparture waits until a rank that has to leave has done so. Recovering at once would be too early: that
// rank may still be in the exchange that tells it to leave, and the recovery would abort the exchange. The rank
// would then stay, and the next attempt would fail in the same way.
func (j *Job) awaitDeparture(ctx context.Context) {
	_ = j.group.Barrier(ctx) // the departing rank never enters it, so it fails once that rank has left
}

// setStatus makes s, completed with the job's own fields, the input of the next exchange.
func (j *Job) setStatus(s status) {
	j.noticePublication()
	s.writing = j.background != nil
	s.history = j.history
	s.commits = j.commits
	s.joinedAt = j.joinedAt
	s.step = int64(j.step)
	s.origin = j.origin
	j.own[0] = s
}

// gather exchanges s with all ranks.
func (j *Job) gather(ctx context.Context, s status) error {
	j.setStatus(s)
	if err := j.exchange.Run(ctx); err != nil {
		return err
	}

	j.mergeHistories()
	return nil
}

// mergeHistories completes an exchange.
func (j *Job) mergeHistories() {
	for i := range j.statuses {
		j.history.merge(j.statuses[i].history)
	}
}

// begin starts an attempt of a transaction.
func (j *Job) begin(ctx context.Context, s status) error {
	if err := j.gather(ctx, s); err != nil {
		return err
	}
	return j.compareCalls()
}

// compareCalls verifies that all ranks are in the same call, with the same reducer and samplers.
func (j *Job) compareCalls() error {
	if err := j.findDepartures(); err != nil {
		return err
	}

	senior := j.senior()
	differs := func(rank int) bool { return !j.statuses[rank].matches(&j.statuses[senior]) }
	return j.requireAgreement(senior, differs, func(rank int) error { return j.describeCall(rank, senior) })
}

// findDepartures returns an error if a rank is closing.
func (j *Job) findDepartures() error {
	if !j.anyRank(func(s status) bool { return s.call == callClose }) {
		return nil
	}

	senior := j.senior()
	for rank, s := range j.statuses {
		if s.call == callClose && !s.leave && !j.isJunior(rank, senior) {
			j.history.closeSeenIn = j.commits + 1
		}
	}
	return errDeparture
}

// matches reports whether two ranks are making the same call.
func (s *status) matches(other *status) bool {
	return s.call == other.call && s.layout == other.layout && s.samplers.matches(other.samplers)
}

// describeCall returns an error that says why the statuses of two ranks do not match.
func (j *Job) describeCall(rank, senior int) error {
	got, want := &j.statuses[rank], &j.statuses[senior]
	switch {
	case got.call != want.call:
		return fmt.Errorf("%w: rank %d is %v, but rank %d is %v; all ranks must make the same calls, so decide by "+
			"the step or other shared state, and let a rank without data continue with empty batches or close the job",
			allreduce.ErrMismatch, j.launchRankOf(senior), want.call, j.launchRankOf(rank), got.call)
	case got.layout != want.layout:
		return fmt.Errorf("%w: ranks %d and %d have gradients of different sizes or in a different order",
			allreduce.ErrMismatch, j.launchRankOf(senior), j.launchRankOf(rank))
	default:
		return fmt.Errorf("%w: rank %d has %v, but rank %d has %v; use the same seed and sizes on all ranks",
			allreduce.ErrMismatch, j.launchRankOf(rank), got.samplers, j.launchRankOf(senior), want.samplers)
	}
}

// anyRank reports whether a status of the latest exchange satisfies f.
func (j *Job) anyRank(f func(status) bool) bool { return slices.ContainsFunc(j.statuses, f) }

// allRanks reports whether all statuses of the latest exchange satisfy f.
func (j *Job) allRanks(f func(status) bool) bool {
	for _, s := range j.statuses {
		if !f(s) {
			return false
		}
	}
	return true
}
