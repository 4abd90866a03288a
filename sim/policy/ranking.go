package policy

import (
	"cmp"

	"github.com/ringo-ccl/ringo/sim"
)

// A ranking sorts like [By], and records the result so that it can compare the sorted jobs with parked ones.
//
// By is stable, so a job whose key falls lands behind the jobs that already have its new key, as does a new
// job. A job whose key rises lands ahead of them. Jobs that move in the same direction in one pass keep
// their order.
type ranking struct {
	key   sortKey
	byKey Order
	ranks jobMap[*rank]
	pass  int // number of the current pass, from 1
	index int // number of jobs that the current pass has ranked
}

// A rank is the place of a job in a ranking. Its fields are in order of significance.
type rank struct {
	key   float64
	pass  int // in which the key last changed; negated if it rose
	index int // of the job before that pass
}

func newRanking(name string, key sortKey) *ranking {
	r := &ranking{key: key}
	r.byKey = By(name, r.update)
	return r
}

// sort implements [Order.Sort].
func (r *ranking) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	r.pass++
	r.index = 0
	return r.byKey.Sort(v, jobs)
}

// update records the rank of j and returns its key. It is called for the jobs in their previous order.
func (r *ranking) update(v *sim.View, j *sim.JobState) float64 {
	key := r.key(v, j)
	r.index++

	switch current := r.ranks.get(j); {
	case current == nil:
		r.ranks.put(j, &rank{key: key, pass: r.pass, index: r.index})
	case key < current.key:
		*current = rank{key: key, pass: r.pass, index: r.index}
	case key > current.key:
		*current = rank{key: key, pass: -r.pass, index: r.index}
	}
	return key
}

// compare compares two jobs by their latest ranks.
func (r *ranking) compare(a, b *sim.JobState) int {
	x, y := r.ranks.get(a), r.ranks.get(b)
	return cmp.Or(cmp.Compare(x.key, y.key), x.pass-y.pass, x.index-y.index)
}
