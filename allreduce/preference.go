package allreduce

import (
	"sync"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A preference marks algorithms that come from RINGO_ALGORITHM. Whoever sets the variable cannot change the
// program, and may not know which calls and subgroups it has, so none of them may fail because of it.
//
// It is shared by all groups that derive from one Join.
type preference struct {
	warned sync.Map // the keys are of type schedule.Collective
}

// warnOfUnusableAlgorithm reports that a call selects automatically because of err. A process does so once
// for each collective, however many sizes and subgroups are affected.
func (g *Group) warnOfUnusableAlgorithm(c schedule.Collective, err error) {
	if g.rank != 0 {
		return
	}
	if _, warned := g.cfg.preference.warned.LoadOrStore(c, true); !warned {
		g.health.Logger().Warn("a call cannot use the algorithm in RINGO_ALGORITHM, selecting automatically", "cause", err)
	}
}
