package policy

import (
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Classic queueing disciplines.
var (
	fifo = Definition{
		Name:        "fifo",
		Description: "first in, first out, with head-of-line blocking",
		New: func(s *Setup) sim.Scheduler {
			p := &Policy{Launch: Launch{Strict: true}}
			return s.emulateBlox(p.parking(steadyOrder{}))
		},
	}

	backfill = Definition{
		Name:        "fifo-backfill",
		Description: "FIFO, but later jobs may start if earlier ones do not fit (no reservations)",
		New:         func(s *Setup) sim.Scheduler { return s.emulateBlox(new(Policy).parking(steadyOrder{})) },
	}

	smallest = Definition{
		Name:        "smallest",
		Description: "fewest requested GPUs first, preemptive",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(preemptiveBy("fewest GPUs", requestedGPUs))
		},
	}

	srtf = Definition{
		Name:        "srtf",
		Description: "shortest remaining time first, preemptive",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(preemptiveBy("shortest remaining time", remainingTime))
		},
	}

	srsf = Definition{
		Name:        "srsf",
		Description: "shortest remaining service (GPU time) first, preemptive",
		New: func(s *Setup) sim.Scheduler {
			return s.emulateBlox(preemptiveBy("shortest remaining service", remainingService))
		},
	}

	las = Definition{
		Name:        "las",
		Description: "least attained service (run time) first, preemptive",
		Options:     []Option{{"round", "5m", "scheduling interval"}},
		New: func(s *Setup) sim.Scheduler {
			p := preemptiveBy("least run time", attainedTime)
			p.Trigger = Rounds(s.round("round"))
			return s.emulateBlox(p)
		},
	}
)

// preemptiveBy returns a policy that runs the jobs with the smallest keys. The key of a job must not change
// while it is queued.
func preemptiveBy(name string, key sortKey) *Policy {
	r := newRanking(name, key)
	p := &Policy{Order: Order{Name: name, Sort: r.sort}, Preemption: Reallocate}
	return p.parking(steadyOrder{compare: r.compare})
}

// Constants of Blox's simulator.
const (
	bloxRound           = 300 * time.Second
	bloxStarvationLimit = 1000 * time.Hour
)

// emulateBlox returns p unchanged unless Blox is being emulated. Blox schedules in fixed rounds,
// preempts the lowest-priority jobs, and does not backfill. Only las and srtf keep their order; the
// other policies of this file become FIFO.
func (s *Setup) emulateBlox(p *Policy) *Policy {
	if s.Emulate != "blox" {
		return p
	}

	o := &bloxOrder{
		waitingSince: map[*sim.JobState]sim.Time{},
		starved:      map[*sim.JobState]bool{},
	}
	switch s.def.Name {
	case "las":
		o.baseKey = attainedTime
	case "srtf":
		o.baseKey = remainingTime
	default: // FIFO: all jobs tie
		o.baseKey = func(*sim.View, *sim.JobState) float64 { return 0 }
	}
	o.byKey = By(p.Order.Name, o.key)

	p.Order.Sort = o.sort
	p.Preemption = PreemptLowest
	p.Trigger = Rounds(bloxRound)
	p.Launch.Strict = true
	return p
}

// bloxOrder sorts jobs by baseKey and then by ID. A job that has once waited for
// bloxStarvationLimit without running precedes the other jobs for the rest of its life.
type bloxOrder struct {
	baseKey      sortKey
	byKey        Order // sorts by the key method
	waitingSince map[*sim.JobState]sim.Time
	starved      map[*sim.JobState]bool
}

func (o *bloxOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	forgetEnded(o.waitingSince)
	forgetEnded(o.starved)
	for _, j := range jobs {
		o.trackWait(v.Now(), j)
	}

	// The second sort is stable, so the first one breaks its ties.
	slices.SortFunc(jobs, func(a, b *sim.JobState) int { return a.ID - b.ID })
	return o.byKey.Sort(v, jobs)
}

// trackWait records when j began to wait, and whether it has starved.
func (o *bloxOrder) trackWait(now sim.Time, j *sim.JobState) {
	since, known := o.waitingSince[j]
	switch {
	case !j.Waiting():
		o.waitingSince[j] = now + bloxRound // if preempted now, the job's wait starts next round
	case !known:
		o.waitingSince[j] = now
	case now-since >= bloxStarvationLimit:
		o.starved[j] = true
	}
}

func (o *bloxOrder) key(v *sim.View, j *sim.JobState) float64 {
	const promotion = 1e18 // 31 years in nanoseconds, which outweighs the base keys
	if o.starved[j] {
		return o.baseKey(v, j) - promotion
	}
	return o.baseKey(v, j)
}
