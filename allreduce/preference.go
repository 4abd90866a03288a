package allreduce

import (
	"sync"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Config has a preference if its algorithms come from RINGO_ALGORITHM and not from Tuning.Algorithm. A call
// that cannot use such an algorithm selects another instead of failing. Whoever sets the variable cannot change
// the program, and may not know which calls and subgroups it has.
//
// It is shared by all groups that derive from one Join.
type preference struct {
	warned sync.Map // the keys are of type schedule.Collective
}

// warnOfUnusableAlgorithm logs that a call cannot use the algorithm in RINGO_ALGORITHM because of err. Only
// rank 0 of the group logs, and a process logs once for each kind of collective, however many sizes and
// subgroups are affected.
func (g *Group) warnOfUnusableAlgorithm(c schedule.Collective, err error) {
	if g.rank != 0 {
		return
	}
	if _, warned := g.cfg.preference.warned.LoadOrStore(c, true); !warned {
		g.health.Logger().Warn("a call cannot use the algorithm in RINGO_ALGORITHM, selecting automatically", "cause", err)
	}
}
