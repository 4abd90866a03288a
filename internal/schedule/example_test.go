package schedule_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// planOf returns the plan of the named algorithm for n ranks.
func planOf(c schedule.Collective, name string, n int) schedule.Plan {
	s, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n})
	if err != nil {
		panic(err)
	}
	return s.Plan()
}

// A plan prints as one line per step.
func ExampleLookup() {
	s, err := schedule.Lookup(schedule.AllReduce, "ring", schedule.Shape{Ranks: 3})
	if err != nil {
		panic(err)
	}
	fmt.Print(s.Plan())
	// Output:
	// ringo schedule 1
	// allreduce ring ranks 3 chunks 3
	// rank 0
	//   send 2:3 to 1
	//   recvreduce 1:2 from 2
	//   send 1:2 to 1
	//   recvreduce 0:1 from 2
	//   finish 0:1
	//   send 0:1 to 1
	//   recv 2:3 from 2
	//   send 2:3 to 1
	//   recv 1:2 from 2
	// rank 1
	//   send 0:1 to 2
	//   recvreduce 2:3 from 0
	//   send 2:3 to 2
	//   recvreduce 1:2 from 0
	//   finish 1:2
	//   send 1:2 to 2
	//   recv 0:1 from 0
	//   send 0:1 to 2
	//   recv 2:3 from 0
	// rank 2
	//   send 1:2 to 0
	//   recvreduce 0:1 from 1
	//   send 0:1 to 0
	//   recvreduce 2:3 from 1
	//   finish 2:3
	//   send 2:3 to 0
	//   recv 1:2 from 1
	//   send 1:2 to 0
	//   recv 0:1 from 1
}

// Removing the last step of rank 0 leaves a send unmatched.
func ExampleCheck() {
	p := planOf(schedule.AllReduce, "ring", 4)
	fmt.Println(schedule.Check(p))
	last := len(p.Steps[0]) - 1
	p.Steps[0] = p.Steps[0][:last]
	fmt.Println(schedule.Check(p))
	// Output:
	// <nil>
	// schedule: rank 3 step 11 (send 1:2 to 0): rank 0 has no matching receive
}

func ExampleRankOrdered() {
	fmt.Println(schedule.RankOrdered(planOf(schedule.AllReduce, "ring", 4)),
		schedule.RankOrdered(planOf(schedule.AllReduce, "chain", 4)))
	// Output: false true
}

func ExamplePlan_Deps() {
	p := planOf(schedule.ReduceScatter, "ring", 3)
	deps := p.Deps(0)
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
