package ddp

// Seniority decides whose state the ranks adopt, and who fails if they differ; see Job. The functions
// in this file read the statuses of the latest exchange, so all ranks get the same answers.

import (
	"cmp"
	"fmt"
	"math"
)

// seniority is lower for ranks that have had the job's state for longer.
func (s *status) seniority() int64 {
	if s.origin == late {
		return math.MaxInt64
	}
	return s.joinedAt
}

// precedes reports whether s makes a better source than other. Before the first Next, all ranks are
// equally senior, and the most advanced one comes first.
func (s *status) precedes(other *status) bool {
	order := cmp.Or(
		cmp.Compare(s.seniority(), other.seniority()), // lower first
		cmp.Compare(other.origin, s.origin),           // higher first
		cmp.Compare(other.step, s.step),               // higher first
	)
	return order < 0
}

// senior returns the most senior rank, or the lowest of several.
func (j *Job) senior() int { return j.seniorAmong(func(int) bool { return true }) }

// seniorAmong is senior for the eligible ranks. It returns -1 if there are none.
func (j *Job) seniorAmong(eligible func(rank int) bool) int {
	best := -1
	for rank := range j.statuses {
		if eligible(rank) && (best < 0 || j.statuses[rank].precedes(&j.statuses[best])) {
			best = rank
		}
	}
	return best
}

// isJunior reports whether rank joined later than reference. If such a rank differs from the reference, it
// fails alone, and the others continue.
func (j *Job) isJunior(rank, reference int) bool {
	return j.statuses[rank].seniority() > j.statuses[reference].seniority()
}

// findOutlier returns a rank that differs from reference: the lowest one that is not junior to reference or, if
// all that differ are junior, the lowest of them. The others can therefore continue exactly if the result is
// junior.
func (j *Job) findOutlier(reference int, differs func(rank int) bool) (outlier int, found bool) {
	for rank := range j.statuses {
		if !differs(rank) {
			continue
		}
		if !j.isJunior(rank, reference) {
			return rank, true
		}
		if !found {
			outlier, found = rank, true
		}
	}
	return outlier, found
}

// requireAgreement returns nil if no rank differs from reference. On a rank that differs, it returns describe
// of that rank. On the others, it returns describe of the result of findOutlier. If that outlier is junior,
// their error is recoverable, so they continue without it.
func (j *Job) requireAgreement(reference int, differs func(rank int) bool, describe func(rank int) error) error {
	if differs(j.rank) {
		return describe(j.rank)
	}

	outlier, found := j.findOutlier(reference, differs)
	if !found {
		return nil
	}
	if j.isJunior(outlier, reference) {
		return dropping(describe(outlier))
	}
	return describe(outlier)
}

// dropping returns the error with which the other ranks continue without a junior one. It includes only the
// text of cause, because an error that wrapped ErrMismatch would not be recoverable.
func dropping(cause error) error {
	return fmt.Errorf("%w because it differs from the older ranks: %s", errDeparture, cause.Error())
}
