package main

import (
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

func TestPlanPrints(t *testing.T) {
	r := arbench(t, "plan", "-a", "ring", "-np", "3")
	ring, err := schedule.Lookup(schedule.AllReduce, "ring", schedule.Shape{Ranks: 3})
	if err != nil {
		t.Fatal(err)
	}
	if r.Status != 0 || r.Stdout != ring.Plan().String() {
		t.Errorf("status %d, %s%s", r.Status, r.Stdout, r.Stderr)
	}
}

func TestPlanChecks(t *testing.T) {
	for args, message := range map[string]string{
		"-np 4":                              "allreduce ring: 4 ranks, 4 chunks, 52 steps: verified; does not reduce in rank order",
		"-np 1":                              "verified",
		"-a chain -np 5":                     "reduces in rank order",
		"-C reducescatter -np 4":             "reducescatter ring",
		"-C reducescatter -a chain -np 3":    "reducescatter chain",
		"-C allgather -np 6":                 "no reduction",
		"-C broadcast":                       "broadcast flat: 4 ranks",
		"-C reduce -np 3 -r 2":               "reduce ring",
		"-C alltoall -np 3":                  "alltoall flat: 3 ranks, 9 chunks",
		"-C scan -a chain":                   "reduces in rank order",
		"-np 4 --order 3,1,0,2":              "verified",
		"-C allgather -np 4 --order 2,0,1,3": "verified",
	} {
		r := arbench(t, append([]string{"plan", "--check"}, strings.Fields(args)...)...)
		if r.Status != 0 || !strings.Contains(r.Stdout, message) || r.Stderr != "" {
			t.Errorf("plan --check %s: status %d, %s%s; want %q", args, r.Status, r.Stdout, r.Stderr, message)
		}
	}
}
