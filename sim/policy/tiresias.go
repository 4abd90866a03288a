package policy

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

const tiresiasPaper = "J. Gu et al., Tiresias: A GPU Cluster Manager for Distributed Deep Learning, 2019"

var (
	tiresias = Definition{
		Name:        "tiresias",
		Description: "multilevel feedback queue by attained GPU time (discretized 2D-LAS)",
		Source:      tiresiasPaper,
		Options:     tiresiasOptions,
		New:         func(s *Setup) sim.Scheduler { return s.tiresias(s.feedbackQueue()) },
	}

	tiresiasTime = Definition{
		Name:        "tiresias-time",
		Description: "like tiresias, but measures service in run time instead of GPU time",
		Source:      tiresiasPaper,
		Options:     tiresiasOptions,
		New: func(s *Setup) sim.Scheduler {
			q := s.feedbackQueue()
			q.byTime = true
			return s.tiresias(q)
		},
	}

	tiresiasOptions = []Option{
		{"limits", "3250/7200", "attained service, in seconds, at which a job is demoted to the next queue"},
		{"promote", "0", "promote a job to the first queue after it waits this multiple of its run time; 0 disables promotion"},
	}
)

// Constants of the Tiresias policy in the Pollux simulator.
const (
	polluxQueueLimit  = 16 * time.Hour // of GPU time; there are two queues
	polluxRound       = time.Minute
	polluxLaunchDelay = 30 * time.Second
)

// feedbackQueue returns an empty queue that is configured by tiresiasOptions.
func (s *Setup) feedbackQueue() *feedbackQueue {
	limits := s.Seconds("limits")
	hasDefaultLimits := s.Text("limits") == tiresiasOptions[0].Default
	if s.Emulate == "pollux" && hasDefaultLimits {
		limits = []time.Duration{polluxQueueLimit}
	}

	return &feedbackQueue{
		limits:       limits,
		promote:      s.Number("promote"),
		emulateTimer: s.Emulate == "tiresias",
		fixedOrder:   s.Emulate == "pollux",
	}
}

// tiresias builds a policy around q.
func (s *Setup) tiresias(q *feedbackQueue) *Policy {
	p := &Policy{
		Order:      Order{Name: "multilevel feedback queue", Sort: q.sort},
		Preemption: Reallocate,
		Trigger:    Trigger{Name: "on change or queue threshold", Due: OnChange.Due, Next: q.afterPass},
	}
	if s.Emulate == "pollux" {
		p.Placement = Pack
		p.Launch = delayedLaunch(polluxLaunchDelay)
		p.Trigger = p.Trigger.InRounds(polluxRound)
	}
	return p.parking(steadyOrder{compare: q.compare, pinned: q.pinned, unparked: q.unparked})
}

// feedbackQueue is the multilevel feedback queue of Tiresias. It favors short jobs without knowing
// their durations: the more service a job has received, the lower its priority. A few discrete
// levels keep similar jobs from preempting each other all the time.
//
//	               service >= limits[0]           service >= limits[1]
//	new -> level 0 -------------------> level 1 -------------------> level 2
//	          ^                            |                            |
//	          +----------------------------+----------------------------+
//	                waited >= promote * ran; resets ran and waited
//
// The account method makes these transitions at the start of each pass. A job joins the end of its
// new level. Within a level, running jobs precede waiting ones, so they are not preempted by them.
type feedbackQueue struct {
	limits       []time.Duration // demotion threshold of each level but the last
	byTime       bool            // measure service in run time, not GPU time
	promote      float64         // ratio of wait to run time for promotion; 0 disables
	emulateTimer bool            // reproduce the Tiresias simulator's late demotions
	fixedOrder   bool            // do not move running jobs ahead of waiting ones
	// rank, if non-nil, orders each level by descending value.
	rank func(service time.Duration) float64

	byJob  jobMap[*tiresiasJob]
	listed []*tiresiasJob // the jobs that the current pass has sorted or started, in priority order
	// Every job's turn lies within [firstTurn, lastTurn].
	firstTurn, lastTurn int
}

// tiresiasJob is a job and its state in a feedbackQueue.
type tiresiasJob struct {
	*sim.JobState
	level       int
	turn        int           // position in the level, among the jobs of the same rank
	arrival     int           // the job's first turn
	runs        bool          // since the previous pass
	accountedAt sim.Time      // time of the last call to account
	ran, waited time.Duration // since the job last entered level 0
	rank        float64
}

// sort moves jobs between levels as due, and sorts them by level and by their places in it.
func (q *feedbackQueue) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	var moved []*tiresiasJob
	q.listed = q.listed[:0]
	for _, job := range jobs {
		j := q.stateOf(job)
		q.listed = append(q.listed, j)

		level := j.level
		q.account(v.Now(), j)
		if j.level != level {
			moved = append(moved, j)
		}
	}

	slices.SortFunc(moved, func(a, b *tiresiasJob) int { return a.arrival - b.arrival })
	for _, j := range moved {
		q.moveToEnd(j)
	}

	slices.SortFunc(q.listed, q.byPlace)
	for i, j := range q.listed {
		jobs[i] = j.JobState
	}
	return nil
}

// stateOf returns the state of a job. A job that q has not seen before joins the end of level 0.
func (q *feedbackQueue) stateOf(job *sim.JobState) *tiresiasJob {
	j := q.byJob.get(job)
	if j == nil {
		j = &tiresiasJob{JobState: job, accountedAt: job.Submit}
		q.moveToEnd(j)
		j.arrival = j.turn
		q.byJob.put(job, j)
	}
	return j
}

// byPlace returns a negative number if a has priority over b.
func (q *feedbackQueue) byPlace(a, b *tiresiasJob) int {
	switch {
	case a.level != b.level:
		return a.level - b.level
	case q.rank == nil:
		return a.turn - b.turn
	}
	return cmp.Or(cmp.Compare(b.rank, a.rank), cmp.Compare(a.Submit, b.Submit), a.turn-b.turn)
}

// compare implements steadyOrder.compare.
func (q *feedbackQueue) compare(a, b *sim.JobState) int {
	return q.byPlace(q.byJob.get(a), q.byJob.get(b))
}

// pinned implements steadyOrder.pinned. A job that has failed still counts as running until afterPass sees it.
func (q *feedbackQueue) pinned(job *sim.JobState) bool {
	j := q.byJob.get(job)
	return j.runs || q.canPromote(j) || q.renumbersAll()
}

// unparked implements steadyOrder.unparked.
func (q *feedbackQueue) unparked(now sim.Time, job *sim.JobState) {
	j := q.byJob.get(job)
	if i, isListed := slices.BinarySearchFunc(q.listed, j, q.byPlace); !isListed {
		q.account(now, j)
		q.listed = slices.Insert(q.listed, i, j)
	}
}

// account adds the time since the previous pass to j. It then promotes the job or demotes it by one
// level, if due.
func (q *feedbackQueue) account(now sim.Time, j *tiresiasJob) {
	elapsed := now - j.accountedAt
	j.accountedAt = now

	switch {
	case j.runs:
		j.ran += elapsed
		if q.canDemote(j) && q.service(j) >= q.limits[j.level] {
			j.level++
		}
	case j.ran > 0: // the wait before a job first runs does not count
		j.waited += elapsed
		if q.canPromote(j) && j.waited >= q.promoteAfter(j) {
			j.ran = 0
			j.waited = 0
			j.level = 0
		}
	}

	if q.rank != nil {
		j.rank = q.rank(q.service(j))
	}
}

// service returns the attained service that determines j's level.
func (q *feedbackQueue) service(j *tiresiasJob) time.Duration {
	if q.byTime {
		return j.ran
	}
	return j.ran * time.Duration(j.GPUs)
}

func (q *feedbackQueue) canDemote(j *tiresiasJob) bool {
	return j.level < len(q.limits)
}

func (q *feedbackQueue) canPromote(j *tiresiasJob) bool {
	return q.promote > 0 && j.level > 0
}

// promoteAfter returns the waiting time after which j returns to level 0.
func (q *feedbackQueue) promoteAfter(j *tiresiasJob) time.Duration {
	return time.Duration(float64(j.ran) * q.promote).Truncate(time.Second)
}

// moveToEnd moves j to the end of its level.
func (q *feedbackQueue) moveToEnd(j *tiresiasJob) {
	q.lastTurn++
	j.turn = q.lastTurn
}

// moveToFront moves j to the front of its level.
func (q *feedbackQueue) moveToFront(j *tiresiasJob) {
	q.firstTurn--
	j.turn = q.firstTurn
}

// renumbersAll reports whether all turns must record the order of the latest pass. If running jobs do not move
// ahead, that order breaks the tie when a running job reaches the rank of a queued one.
func (q *feedbackQueue) renumbersAll() bool {
	return q.fixedOrder && q.rank != nil
}

// afterPass records which jobs are running, reorders the levels accordingly, and returns the time of
// the next demotion or promotion.
func (q *feedbackQueue) afterPass(v *sim.View, runs func(*sim.JobState) bool) sim.Time {
	next := sim.Never
	for _, j := range slices.Backward(q.listed) { // so that the jobs that move keep their order
		j.runs = runs(j.JobState)
		next = min(next, q.nextMove(v.Now(), j))
		if (j.runs && !q.fixedOrder) || q.renumbersAll() {
			q.moveToFront(j)
		}
	}
	return next
}

// nextMove returns the time at which j changes its level if it keeps running or waiting, or
// [sim.Never].
func (q *feedbackQueue) nextMove(now sim.Time, j *tiresiasJob) sim.Time {
	if j.runs && q.canDemote(j) {
		return now + q.untilDemotion(j)
	}
	if !j.runs && j.ran > 0 && q.canPromote(j) {
		if left := q.promoteAfter(j) - j.waited; left > 0 {
			return now + left
		}
	}
	return sim.Never
}

// untilDemotion returns the run time until j reaches its level's limit, in whole seconds and at
// least one.
func (q *feedbackQueue) untilDemotion(j *tiresiasJob) time.Duration {
	limit := q.limits[j.level]
	gpus := time.Duration(j.GPUs)
	if q.emulateTimer && !q.byTime {
		// That simulator subtracts the run time from a limit in GPU time, so its timer fires late
		// for jobs with several GPUs. It also rounds down.
		left := (limit - j.ran) / gpus
		return max(time.Second, left.Truncate(time.Second))
	}

	left := limit - q.service(j)
	if !q.byTime {
		left /= gpus
	}
	roundedUp := time.Duration(math.Ceil(left.Seconds())) * time.Second
	return max(time.Second, roundedUp)
}
