package verify_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// Removing the last step of rank 0 leaves a send unmatched.
func ExampleCheck() {
	p := plantest.PlanOf(schedule.AllReduce, "ring", 4)
	fmt.Println(verify.Check(p))

	last := len(p.Steps[0]) - 1
	p.Steps[0] = p.Steps[0][:last]
	fmt.Println(verify.Check(p))
	// Output:
	// <nil>
	// schedule: rank 3 step 11 (send 1:2 to 0): rank 0 has no matching receive
}

func ExampleRankOrdered() {
	ring := plantest.PlanOf(schedule.AllReduce, "ring", 4)
	chain := plantest.PlanOf(schedule.AllReduce, "chain", 4)
	fmt.Println(verify.RankOrdered(ring), verify.RankOrdered(chain))
	// Output: false true
}

func ExampleDeps() {
	p := plantest.PlanOf(schedule.ReduceScatter, "ring", 3)
	deps := verify.Deps(p, 0)
	for i, s := range p.Steps[0] {
		fmt.Println(i, s, deps[i])
	}
	// Output:
	// 0 send 2:3 to 1 []
	// 1 recvreduce 1:2 from 2 []
	// 2 send 1:2 to 1 [1]
	// 3 recvreduce 0:1 from 2 []
	// 4 finish 0:1 [3]
}
