package policy

import (
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Classic queueing disciplines.
var (
	fifo = Definition{
		Name:        "fifo",
		Description: "first in, first out, with head-of-line blocking",
		New:         func(s *Setup) sim.Scheduler { return s.emulateBlox(&Policy{Launch: Launch{Strict: true}}) },
	}

	backfill = Definition{
		Name:        "fifo-backfill",
		Description: "FIFO, but later jobs may start if earlier ones do not fit (no reservations)",
		New:         func(s *Setup) sim.Scheduler { return s.emulateBlox(&Policy{}) },
	}

	smallest = Definition{
		Name:        "smallest",
		Description: "fewest requested GPUs first, preemptive",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{Order: By("fewest GPUs", size), Preemption: Reallocate})
		},
	}

	srtf = Definition{
		Name:        "srtf",
		Description: "shortest remaining time first, preemptive",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{Order: By("shortest remaining time", remaining), Preemption: Reallocate})
		},
	}

	srsf = Definition{
		Name:        "srsf",
		Description: "shortest remaining service (GPU time) first, preemptive",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{Order: By("shortest remaining service", service), Preemption: Reallocate})
		},
	}

	las = Definition{
		Name:        "las",
		Description: "least attained service (run time) first, preemptive",
		Options:     []Option{{"round", "5m", "scheduling interval"}},
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(&Policy{
				Order:      By("least run time", attained),
				Preemption: Reallocate,
				Trigger:    Rounds(s.Duration("round")),
			})
		},
	}
)

// emulateBlox returns p unchanged unless Blox is being emulated. Blox schedules in 300 s rounds,
// preempts the lowest-priority jobs, and permanently promotes jobs that have waited 1000 hours.
func (s *Setup) emulateBlox(p *Policy) *Policy {
	if s.Emulate != "blox" {
		return p
	}
	const round, starvationLimit = 300 * time.Second, 1000 * time.Hour
	key := func(*sim.View, *sim.JobState) float64 { return 0 }
	switch s.def.Name {
	case "las":
		key = attained
	case "srtf":
		key = remaining
	}
	// idle holds the time at which each job started waiting.
	idle, starving := map[*sim.JobState]sim.Time{}, map[*sim.JobState]bool{}
	sorted := By(p.Order.Name, func(v *sim.View, j *sim.JobState) float64 {
		since, known := idle[j]
		switch {
		case !j.Waiting():
			idle[j] = v.Now() + round // if preempted now, the job's wait starts next round
		case !known:
			idle[j] = v.Now()
		case v.Now()-since >= starvationLimit:
			starving[j] = true
		}
		if starving[j] {
			return key(v, j) - 1e18
		}
		return key(v, j)
	})
	p.Order = Order{sorted.Name, func(v *sim.View, jobs []*sim.JobState) []Claim {
		maps.DeleteFunc(idle, func(j *sim.JobState, _ sim.Time) bool { return j.Ended })
		maps.DeleteFunc(starving, func(j *sim.JobState, _ bool) bool { return j.Ended })
		slices.SortFunc(jobs, func(a, b *sim.JobState) int { return a.ID - b.ID }) // Break ties by job ID.
		return sorted.Sort(v, jobs)
	}}
	p.Preemption, p.Trigger, p.Launch.Strict = PreemptLowest, Rounds(round), true
	return p
}
