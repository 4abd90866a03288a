package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestPlanPrints(t *testing.T) {
	ring, err := schedule.Lookup(schedule.AllReduce, "ring", schedule.Shape{Ranks: 3})
	require.NoError(t, err)

	r := arbench(t, "plan", "-a", "ring", "-np", "3")
	assert.Zero(t, r.Status, r.Stderr)
	assert.Equal(t, ring.Plan().String(), r.Stdout)
}

func TestPlanChecks(t *testing.T) {
	testenv.Long(t)
	cases := map[string]string{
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
	}
	for args, message := range cases {
		r := arbench(t, strings.Fields("plan --check "+args)...)
		assert.Zero(t, r.Status, args)
		assert.Contains(t, r.Stdout, message, args)
		assert.Empty(t, r.Stderr, args)
	}
}
