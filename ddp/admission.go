package ddp

// A joining rank is a process that has entered a running job and does not have its state yet. It can enter
// the group at two points: when the others call Grow in Next, or when they call Recover after a failure,
// which can happen in the middle of any call. But it can receive the state only in Next, the one place where
// all programs are known to be at the start of a step.
//
// A Job therefore has two groups. The whole group includes the joining ranks. Until the next call of Next, the
// ranks that have the state work in a subgroup without them. Whenever the whole group changes, its ranks
// convene: each sends a greeting that says whether it has the state and which call it is in.
//
//	             ranks with the state                        joining ranks
//	new group    convene -------------- greetings ---------- convene
//	             finish the call in the subgroup                | waits, in Join or in the first Next
//	Next         convene -------------- greetings ----------    | ErrFinished if they come from Close
//	             replicate ------------ the state ---------> replicate
//
// For example, rank 2 of three fails during a reducer's step, and Recover brings in a spare. All three convene,
// and ranks 0 and 1 repeat the step in their subgroup while the spare waits. In their next call of Next, all
// convene again, and the spare receives the state.
//
// If a joining rank keeps the others waiting, they evict it. It has no state to lose, and joins again when it
// is ready.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/notify"
)

const (
	// readyTimeout is how long the job waits for a joining rank to get from Join to Next. A program that has
	// loaded its data before Join makes it in time. A slower one is evicted and joins again, which costs two more
	// changes of the group.
	readyTimeout = time.Second

	// maxJoins limits how often one process can delay the job by joining it.
	maxJoins = 3
)

var (
	// errAdmission marks the failure of an exchange with joining ranks.
	errAdmission = errors.New("exchange with the joining ranks")
	errStateLost = errors.New("all ranks that had the training state are gone; restart the job from a checkpoint")
)

// A stage is what a rank tells the others about itself when they convene.
type stage uint8

const (
	busy      stage = iota // it has the state, but cannot pass it on in its current call
	admitting              // it has the state and is in Next
	finished               // it has the state, and all ranks that do are in Close

	preparing // it is joining, and its program has yet to call Next
	ready     // it is joining and is in Next
)

func (s stage) isJoining() bool { return s == preparing || s == ready }

// A greeting is what each rank of the whole group sends to all others in convene.
type greeting struct {
	history
	commits  int64
	joinedAt int64
	stage    stage
}

// joiners describes the ranks of the whole group that lack the state. Only the other ranks keep this record.
type joiners struct {
	ranks   []int       // in increasing order; empty once all have received the state
	unready []int       // those for whose first call of Next the job is waiting
	overdue atomic.Bool // they have exceeded the join timeout
}

// currentStage returns this rank's stage, unless that is finished.
func (j *Job) currentStage() stage {
	switch {
	case j.Joining() && j.inNext:
		return ready
	case j.Joining():
		return preparing
	case j.started() && j.inNext:
		// The job admits ranks only after its first Next has made all states equal. Before that, a joining rank could
		// copy the state of rank 0, rank 0 could fail, and the others could then choose a different state.
		return admitting
	default:
		return busy
	}
}

// switchTo makes g the whole group, and convenes its ranks.
func (j *Job) switchTo(ctx context.Context, g *allreduce.Group) error {
	j.adopt(g)
	return j.convene(ctx, j.currentStage())
}

// adopt makes g the whole group.
func (j *Job) adopt(g *allreduce.Group) {
	var joining []int
	if j.whole != nil && !j.Joining() {
		joining = j.joiningRanksOf(g)
		j.noteLosses(g)
	}
	j.joiners = &joiners{ranks: joining}

	j.closeGroups() // g does not depend on them
	j.whole = g
	j.group = g
	j.rank, j.size = g.Rank(), g.Size()
	j.launchRank = j.launchRankOf(j.rank)
}

// launchRankOf returns the number by which errors identify a rank of j.group.
func (j *Job) launchRankOf(rank int) int { return j.group.Members()[rank].LaunchRank }

// joiningRanksOf returns the ranks of g, the successor of the whole group, that may lack the state.
func (j *Job) joiningRanksOf(g *allreduce.Group) (ranks []int) {
	hasState := map[string]bool{}
	for _, m := range j.whole.Members() {
		hasState[m.ID] = !slices.Contains(j.joiners.ranks, m.Rank)
	}

	for _, m := range g.Members() {
		if !hasState[m.ID] {
			ranks = append(ranks, m.Rank)
		}
	}
	return ranks
}

// speaksForJob reports whether this rank is the lowest one of the whole group that has the state.
func (j *Job) speaksForJob() bool { return !j.Joining() && j.whole.Rank() == j.wholeRank(0) }

// wholeRank returns the rank in the whole group of the i-th rank that has the state.
func (j *Job) wholeRank(i int) int {
	// Skip over each joining rank that comes before it. This relies on their increasing order.
	rank := i
	for _, joining := range j.joiners.ranks {
		if joining <= rank {
			rank++
		}
	}
	return rank
}

// inSubgroup reports whether this rank works in a subgroup, while joining ranks wait in convene.
func (j *Job) inSubgroup() bool { return j.group != j.whole }

func (j *Job) closeSubgroup() {
	if j.inSubgroup() {
		_ = j.group.Close() // a failure of its ranks also shows in the whole group
		j.group = j.whole
	}
}

// closeGroups leaves without a check, on behalf of a caller that has a better error or a newer group.
func (j *Job) closeGroups() {
	j.closeSubgroup()
	if j.whole != nil {
		_ = j.whole.CloseContext(j.departureContext(context.Background()))
	}
}

// convene follows each change of the whole group, and each Next or Close for which joining ranks are waiting.
// All ranks of the whole group call it, whichever call they are in. They exchange greetings, from which each
// learns the highest number of commits (see transaction.go), and select the group for the next transactions.
//
// That is the whole group if no rank is joining, or if all ranks with the state are in Next. Otherwise it is
// the subgroup of the ranks with the state. A joining rank returns only once the others admit it or finish.
func (j *Job) convene(ctx context.Context, own stage) error {
	j.closeSubgroup()
	defer stopTimer(j.watchJoiners())

	for {
		withState, greetings, err := j.greet(ctx, own)
		if err != nil {
			return j.markAdmission(err)
		}
		if len(withState) == 0 {
			return errStateLost
		}

		byJoinedAt := func(a, b int) int { return cmp.Compare(greetings[a].joinedAt, greetings[b].joinedAt) }
		j.leader = j.whole.Rank() == slices.MinFunc(withState, byJoinedAt)

		// A rank with fewer commits is still in an earlier call, whatever its stage says. It has to finish that call
		// first.
		allAre := func(s stage) bool {
			differs := func(rank int) bool { return greetings[rank].stage != s || greetings[rank].commits != j.commits }
			return !slices.ContainsFunc(withState, differs)
		}
		noneJoining := len(withState) == len(greetings)
		switch {
		case allAre(finished) && j.Joining():
			return ErrFinished
		case allAre(finished):
			return nil
		case allAre(admitting) || noneJoining:
			if !j.Joining() {
				j.joiners.unready = ranksWhere(greetings, func(s stage) bool { return s == preparing })
			}
			return j.use(j.whole)
		}

		// The ranks with the state continue their call in a subgroup. The joining ranks get none, and wait
		// for the next greetings.
		subgroup, err := j.whole.Sub(ctx, withState)
		if err != nil {
			return j.markAdmission(err)
		}
		if subgroup != nil {
			return j.use(subgroup)
		}

		// This is a joining rank, and the others are making progress. Recoveries during its wait therefore do not
		// count toward maxRetries.
		j.retries = 0
	}
}

// greet exchanges greetings in the whole group, and also returns the ranks that have the state.
func (j *Job) greet(ctx context.Context, own stage) (withState []int, all []greeting, err error) {
	if j.Joining() {
		// The others greet this rank only in their next call of Next, and may work for longer than OpTimeout until then.
		ctx = allreduce.Idle(ctx)
	}

	all = make([]greeting, j.whole.Size())
	sent := []greeting{{history: j.history, commits: j.commits, joinedAt: j.joinedAt, stage: own}}
	if err := allreduce.AllGather(ctx, j.whole, all, sent); err != nil {
		return nil, nil, err
	}

	for _, other := range all {
		j.history.merge(other.history)
		j.commits = max(j.commits, other.commits)
	}
	if !j.Joining() {
		j.joiners.ranks = ranksWhere(all, stage.isJoining)
	}
	return ranksWhere(all, func(s stage) bool { return !s.isJoining() }), all, nil
}

func ranksWhere(greetings []greeting, f func(stage) bool) (ranks []int) {
	for rank, g := range greetings {
		if f(g.stage) {
			ranks = append(ranks, rank)
		}
	}
	return ranks
}

// markAdmission adds errAdmission to an error of convene, if joining ranks are involved.
func (j *Job) markAdmission(err error) error {
	if !j.Joining() && len(j.joiners.ranks) == 0 {
		return err
	}
	return fmt.Errorf("%w: %w", errAdmission, err)
}

// use makes g, which is the whole group or its subgroup, the group of the transactions.
func (j *Job) use(g *allreduce.Group) (err error) {
	j.group = g
	j.rank, j.size = g.Rank(), g.Size()
	j.statuses = make([]status, j.size)
	j.exchange, err = g.Prepare(allreduce.AllGatherRequest(j.statuses, j.own[:]))
	return err
}

// watchJoiners returns a timer that aborts the whole group if joining ranks hold it up, or nil if no joining
// rank takes part. The limit is readyTimeout if a joining rank has yet to call Next, and otherwise the join
// timeout.
//
// The timer blames the joining ranks for any delay. So call it only just after an exchange, which shows that
// the ranks with the state have all arrived.
func (j *Job) watchJoiners() *time.Timer {
	g, watched, limit := j.whole, j.joiners, j.joinTimeout

	switch {
	case j.inSubgroup() || len(watched.ranks) == 0:
		return nil
	case len(watched.unready) > 0:
		return time.AfterFunc(readyTimeout, func() {
			g.Abort(fmt.Errorf("a joining rank is not ready after %v; it will join again when it starts a step", readyTimeout))
		})
	case limit > 0:
		return time.AfterFunc(limit, func() {
			watched.overdue.Store(true)
			g.Abort(fmt.Errorf("a joining rank has not received the state after %v; raise RINGO_JOIN_TIMEOUT if it needs longer", limit))
		})
	}
	return nil
}

func stopTimer(t *time.Timer) {
	if t != nil {
		t.Stop()
	}
}

// admit lets joining ranks take part in the transactions. If some are already waiting in the whole group, it
// convenes with them. Otherwise it calls Grow for any processes that want to join. It reports whether the group
// has changed.
func (j *Job) admit(ctx context.Context) (changed bool, err error) {
	if j.inSubgroup() { // the waiting ranks cannot take part in Grow
		return true, j.convene(ctx, admitting)
	}

	g, err := j.whole.Grow(ctx)
	nobodyWaits := g == j.whole
	storeLost := errors.Is(err, allreduce.ErrStoreLost) // training does not need the store
	if nobodyWaits || storeLost {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	if j.rank == 0 { // rank 0 of g may be a joining one
		j.logger().Info("admitted joining ranks", "step", j.step, "ranks", g.Size())
	}
	return true, j.switchTo(ctx, g)
}

// setEntering sets j.entering on a member of g, and tells the launcher.
//
// A joining rank that is still loading its data is evicted, and joins again when it is ready. The launcher must not
// kill it meanwhile, but must replace it if it is frozen, so the rank sends heartbeats until its program calls Next.
// From then on it reacts to an eviction at once, unless it is stuck.
func (j *Job) setEntering(g *allreduce.Group, entering bool) {
	j.entering = entering

	path, accepted := j.waitsFile(g)
	if !accepted {
		return
	}
	if err := notify.SetRejoins(path, entering); err != nil {
		j.logger().Warn("cannot write RINGO_NOTIFY_FILE, so the launcher may misjudge an eviction of this rank", "cause", err)
	}
	if entering && !j.inNext && j.heartbeatsEnd == nil {
		j.heartbeatsEnd = make(chan struct{})
		go sendHeartbeats(path, j.heartbeatsEnd)
	}
}

// sendHeartbeats tells the launcher that this process is alive, until end is closed.
func sendHeartbeats(path string, end <-chan struct{}) {
	ticker := time.NewTicker(notify.AliveInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
			_ = notify.ReportAlive(path) // setEntering warns about a file that cannot be written
		case <-end:
			return
		}
	}
}

func (j *Job) stopHeartbeats() {
	if j.heartbeatsEnd != nil {
		close(j.heartbeatsEnd)
		j.heartbeatsEnd = nil
	}
}

// mayRejoin reports whether this rank can join again, after Recover has failed with err.
func (j *Job) mayRejoin(err error) bool {
	switch {
	case !j.entering || j.joins == maxJoins:
		return false
	case j.Joining():
		return !errors.Is(err, allreduce.ErrStoreLost) && !errors.Is(err, ErrFinished)
	default: // it has the state, perhaps the only copy; discard that only if the others have gone on without it
		return errors.Is(err, allreduce.ErrEvicted)
	}
}

// rejoin returns the group with which a joining rank starts over after the failure cause.
func (j *Job) rejoin(ctx context.Context, cause error) (*allreduce.Group, error) {
	j.closeGroups()

	// Start over as a rank without the state. Even if this rank has received it, the others have evicted it before
	// they learned of that.
	j.origin = late
	j.joinedAt = 0
	j.history = history{}
	j.commits = 0

	g, err := j.joinGroup(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w; cannot join again: %w", cause, err)
	}
	return g, nil
}
