package schedule_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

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
