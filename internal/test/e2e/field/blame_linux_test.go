package field

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestFirstFailureIsNamed kills a rank of a job whose survivors exit as soon as they get an error, and whose
// store ends with one of them. Most survivors lose a healthy peer before they could notice the victim.
func TestFirstFailureIsNamed(t *testing.T) {
	testenv.NeedTimed(t) // a survivor waits only 250 ms for its peers to learn of the victim
	h := newHosts(t, 3)
	random := testenv.Rand(t)
	const ranks = 9

	layouts := map[string]func(rank int) int{
		"blocks":      func(rank int) int { return rank / 3 },
		"round robin": func(rank int) int { return rank % 3 },
		"one host":    func(int) int { return 0 },
	}
	cases := []struct {
		name            string
		withoutRankZero bool
		victim          func() int
	}{
		{name: "the store has moved", withoutRankZero: true, victim: func() int { return 1 + random.IntN(ranks-1) }},
		// In blocks, the hosts then have 2, 3 and 3 ranks, and this one sends large messages only within its host.
		{name: "no connection shows the failure", withoutRankZero: true, victim: func() int { return 5 }},
		{name: "the store's rank exits on the error", victim: func() int { return 1 + random.IntN(ranks-1) }},
		{name: "the store's rank is killed", victim: func() int { return 0 }},
	}

	port := harness.Port
	for _, c := range cases {
		for _, layout := range slices.Sorted(maps.Keys(layouts)) {
			t.Run(c.name+"/"+layout, func(t *testing.T) {
				plan := harness.Plan{Steps: harness.Endless} // without a pause, so that the victim dies in a collective
				plan.Elements = []int{10, 200_000}
				plan.ExitOnError = true
				plan.WithoutRankZero = c.withoutRankZero

				var hosts []*testhosts.Host
				for rank := range ranks {
					hosts = append(hosts, h[layouts[layout](rank)])
				}
				j := harness.NewTestJob(t, "job", plan, hosts...)
				j.Env = []string{"RINGO_DUMP_DIR=none"} // writing a dump would delay the exits
				j.Port = port
				port++
				start(t, j)

				firstMember := 0
				if c.withoutRankZero {
					harness.RequireSuccess(t, j.Ranks[0])
					firstMember = 1
				}
				members := j.Ranks[firstMember:]
				for _, r := range members { // by the second report, all connections are open
					steps := 0
					_, err := r.WaitForFunc(withTimeout(t, 30*time.Second), func(e harness.Event) bool {
						if e.Kind == harness.Stepped {
							steps++
						}
						return steps == 2
					})
					require.NoError(t, err)
				}

				victim := c.victim()
				j.Ranks[victim].Kill()
				survivors := j.Except(victim)[firstMember:]
				expectFailure(t, 30*time.Second, []int{victim - firstMember}, survivors...)
			})
		}
	}
}
