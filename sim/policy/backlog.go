package policy

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/internal/deque"
)

// A backlog holds the queued jobs of a [Policy], so that the cost of a pass does not grow with their number.
//
// An admitted job is either listed in Policy.jobs or parked in the backlog. The Order sorts only the listed
// jobs, and the policy then parks those that are queued. The Preemption gets the claims of the listed jobs,
// and uses merge to visit as many parked jobs as it can serve. A job that starts is listed again.
//
// Parked jobs are divided into classes of the same size and needs, so that merge can skip at once all jobs that
// do not fit. For example, let the letters give the order of priority, and let two GPUs be free:
//
//	listed:          A D
//	parked, 1 GPU:   E G H ...
//	parked, 8 GPUs:  B C F ...
//
// A pass that backfills visits A, D, E and G. It skips the second class because B does not fit, and the
// rest of the first class because E and G have taken the free GPUs.
//
// The zero value parks no jobs.
type backlog struct {
	order steadyOrder
	// The policy for which the backlog was made, and its functions at that time; see suits.
	owner     *Policy
	sort, run reflect.Value

	classes  []*jobClass // none is empty
	byKey    map[classKey]*jobClass
	classOf  map[*sim.JobState]*jobClass // has exactly the parked jobs
	admitted jobMap[int]                 // position in the order of admission
	count    int                         // jobs admitted so far
	view     *sim.View                   // for order.key and the cluster
	pool     *sim.Pool                   // only for Constrains
	spare    *cursorHeap                 // reused by merge
}

// A steadyOrder describes an [Order] under which two queued jobs of the same class never change places.
// All fields are optional. The zero value describes [FIFO].
type steadyOrder struct {
	// key and compare order the listed and parked jobs as the latest Sort would. The smallest key comes
	// first, compare breaks ties, and the remaining ties go to the job that was admitted first.
	key     sortKey
	compare func(a, b *sim.JobState) int
	// group divides the classes further.
	group func(j *sim.JobState) jobGroup
	// pinned reports whether Sort must keep seeing a queued job.
	pinned func(j *sim.JobState) bool
	// unparked is called when a parked job is listed again. If the current pass starts the job, the call
	// precedes [Trigger.Next]. Otherwise it precedes the next Sort.
	unparked func(now sim.Time, j *sim.JobState)
	// merges reports that Sort visits the parked jobs itself, and returns claims for them.
	merges bool
}

// A jobGroup holds the properties by which an order or a preemption tells jobs of the same size apart.
type jobGroup struct {
	user            string
	priority        float64
	limitsSwitches  bool
	hasDefaultLimit bool // and all of it is left
}

// A classKey holds what the jobs of a class have in common.
type classKey struct {
	jobGroup
	gpus, minGPUs int
	constrained   bool  // see [sim.Pool.Constrains]
	needs         needs // zero unless constrained
}

// needs holds the fields of a job that determine which GPUs of a [sim.Pool] it can use.
type needs struct {
	cpus, memoryGB, proportionalSpeed float64
	nodes                             string // has a 1 for each node that the job may use, and a 0 for the others; empty means all
}

func needsOf(c *sim.Cluster, j *sim.Job) needs {
	n := needs{cpus: j.CPUs, memoryGB: j.MemoryGB, proportionalSpeed: j.ProportionalSpeed}
	if j.Speeds == nil && j.AllowedNodes == nil {
		return n
	}

	nodes := make([]byte, len(c.Nodes))
	for i := range c.Nodes {
		if c.Nodes[i].GPUSpeed(j) != 0 {
			nodes[i] = 1
		}
	}
	n.nodes = string(nodes)
	return n
}

// A jobClass holds parked jobs in priority order.
type jobClass struct {
	classKey
	jobs deque.List[*sim.JobState]
}

// enabled reports whether b parks jobs.
func (b *backlog) enabled() bool { return b.byKey != nil }

// suits reports whether p is the policy for which b was made, and still has the same Sort and Run. Only those
// functions know of the parked jobs. A user may replace or wrap them at any time by assigning to a field, so
// nothing but their identity reveals a change. A user may also copy the policy, but the components of the
// copy still point to the original's backlog.
//
// Go cannot compare functions, so suits compares their Values. A Value holds all that is needed to call a
// function, so equal Values have the same code and the same captured variables. [reflect.Value.Pointer] would
// not do, because all closures of one function literal share it.
//
// Package reflect does not promise the converse, that one function always has the same Value. If it did not,
// the policy would stop parking jobs, and would be slower but make the same decisions.
func (b *backlog) suits(p *Policy) bool {
	return b.owner == p && b.sort == reflect.ValueOf(p.Order.Sort) && b.run == reflect.ValueOf(p.Preemption.Run)
}

// admit records that j is the latest job to be admitted.
func (b *backlog) admit(j *sim.JobState) {
	if b.enabled() {
		b.admitted.put(j, b.count)
		b.count++
	}
}

// keyed returns j with its current key.
func (b *backlog) keyed(j *sim.JobState) keyedJob {
	if b.order.key == nil {
		return keyedJob{job: j}
	}
	return keyedJob{key: b.order.key(b.view, j), job: j}
}

// compareKeyed returns a negative number if x has priority over y.
func (b *backlog) compareKeyed(x, y keyedJob) int {
	if order := cmp.Compare(x.key, y.key); order != 0 {
		return order
	}
	if b.order.compare != nil {
		if order := b.order.compare(x.job, y.job); order != 0 {
			return order
		}
	}
	return b.admitted.get(x.job) - b.admitted.get(y.job)
}

// precedes reports whether x has priority over y.
func (b *backlog) precedes(x, y *sim.JobState) bool {
	return b.compareKeyed(b.keyed(x), b.keyed(y)) < 0
}

// search returns the index at which j belongs among the sorted jobs.
func (b *backlog) search(jobs []*sim.JobState, j *sim.JobState) int {
	i, _ := slices.BinarySearchFunc(jobs, b.keyed(j), func(other *sim.JobState, j keyedJob) int {
		return b.compareKeyed(b.keyed(other), j)
	})
	return i
}

// canPark reports whether passes can do without seeing the listed job j.
func (b *backlog) canPark(v *sim.View, j *sim.JobState) bool {
	// A progress model may change its estimates at any time.
	if !j.Waiting() || j.Progress() != nil || v.Explaining(j) {
		return false
	}
	return b.order.pinned == nil || !b.order.pinned(j)
}

// park moves the jobs that passes need not see from listed to b, and returns the others.
func (b *backlog) park(v *sim.View, listed []*sim.JobState) []*sim.JobState {
	if !b.enabled() {
		return listed
	}
	if b.pool == nil {
		b.view = v
		b.pool = v.Free().Clone()
	}

	return slices.DeleteFunc(listed, func(j *sim.JobState) bool {
		if !b.canPark(v, j) {
			return false
		}
		b.add(j)
		return true
	})
}

// add inserts j into its class.
func (b *backlog) add(j *sim.JobState) {
	key := b.keyOf(j)
	class := b.byKey[key]
	if class == nil {
		class = &jobClass{classKey: key}
		b.byKey[key] = class
		b.classes = append(b.classes, class)
	}

	i := b.search(class.jobs.All(), j)
	class.jobs.Insert(i, j)
	b.classOf[j] = class
}

func (b *backlog) keyOf(j *sim.JobState) classKey {
	key := classKey{gpus: j.GPUs, minGPUs: j.MinGPUs(), constrained: b.pool.Constrains(j.Job)}
	if key.constrained {
		key.needs = needsOf(b.view.Cluster(), j.Job)
	}
	if b.order.group != nil {
		key.jobGroup = b.order.group(j)
	}
	return key
}

// remove deletes j from b, and reports whether it was parked.
func (b *backlog) remove(j *sim.JobState) bool {
	class := b.classOf[j]
	if class == nil {
		return false
	}
	delete(b.classOf, j)

	// A binary search could miss a job that has changed. Jobs that start are near the front anyway.
	class.jobs.Delete(slices.Index(class.jobs.All(), j))

	if class.jobs.Len() == 0 {
		delete(b.byKey, class.classKey)
		b.classes = slices.DeleteFunc(b.classes, func(other *jobClass) bool { return other == class })
	}
	return true
}

// hasConstrained reports whether a parked job needs more than a number of GPUs.
func (b *backlog) hasConstrained() bool {
	return slices.ContainsFunc(b.classes, func(class *jobClass) bool { return class.constrained })
}
