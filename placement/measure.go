package placement

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// Measure returns the description of the job that has written records, with its Ranks, StepS, Groups and Mesh. The
// records must be of one run. They can come from allreduce.Group.FlightRecord on each rank, or from [observe.Load].
// One record per process suffices, and a process may be missing if each of its groups has another member with a record.
//
// A step is the period at which the program repeats its calls: that of its rarest regular operation. A program that
// makes the same call twice per iteration, and no other, thus has two steps per iteration, which affects no slowdown.
// StepS is the measured time of a step less that of its communication. It includes the time for which ranks wait for
// each other's computing, as in the bubble of a pipeline. Operations at the start or the end of the run are omitted.
//
// Measure returns an error if no operation has been repeated at least four times.
func Measure(records []*observe.Record) (*Job, error) {
	processes := measureProcesses(records)
	if len(processes) == 0 {
		return nil, fmt.Errorf("placement: no rank has repeated an operation %d times; measure the job after more steps", minCalls)
	}

	// A process whose step is a fraction of the others' has no part in the rarest operation.
	var periods []float64
	busiest := 0.0 // share of computing
	for _, p := range processes {
		periods = append(periods, p.period)
		busiest = max(busiest, p.computing)
	}
	slices.Sort(periods)
	step := periods[len(periods)/2]

	groups, err := collectGroups(processes)
	if err != nil {
		return nil, err
	}
	mesh, rankOf := numberRanks(groups, processes)
	j := &Job{Version: Version, Ranks: len(rankOf), Mesh: mesh}

	var seconds [][]float64
	for _, measured := range groups {
		g, times := measured.describe(step, rankOf)
		if len(g.Operations) > 0 {
			j.Groups = append(j.Groups, g)
			seconds = append(seconds, times)
		}
	}

	// The time that overlap can hide depends on StepS, so exposed starts from the lower bound that the busiest process gives.
	lowerBound := min(busiest, 1) * step
	j.StepS = lowerBound
	communication := j.exposed(seconds)
	j.StepS = round4(max(lowerBound, step-communication))

	if err := j.Validate(); err != nil {
		return nil, errors.Join(errors.New("placement: the records contradict each other; pass those of one run"), err)
	}
	return j, nil
}

// LongestPause returns the longest interruption of the steps that [Measure] averages, as for a checkpoint,
// and its share of their time. It returns zeros if there was none of at least three steps. It sees only
// the latest operations, which the records list individually.
func LongestPause(records []*observe.Record) (pause time.Duration, share float64) {
	const minSteps = 3

	for _, r := range records {
		for _, p := range measureProcesses([]*observe.Record{r}) {
			if !p.hasEveryStep(r.Group.Name) { // the gaps of other groups may be regular
				continue
			}
			gap := longestGap(r.Operations, p.steady)
			if gap > pause && gap.Seconds() >= minSteps*p.period {
				pause = gap
				share = gap.Seconds() / p.steady.Duration().Seconds()
			}
		}
	}
	return pause, share
}

// hasEveryStep reports whether the named group has an operation in every step of p.
func (p *process) hasEveryStep(group string) bool {
	isFrequent := func(t observe.Tally) bool { return t.Steady.Duration().Seconds()/float64(t.Steady.Calls) < 2*p.period }
	return slices.ContainsFunc(p.traffic, func(t observe.Traffic) bool {
		return t.Group == group && slices.ContainsFunc(t.Tallies, isFrequent)
	})
}

// longestGap returns the longest time within i between the ends of two consecutive operations.
func longestGap(operations []observe.Operation, i observe.Interval) (gap time.Duration) {
	var ends []observe.Time
	for _, o := range operations {
		if timed := o.End != 0; timed {
			ends = append(ends, min(max(o.End, i.Start), i.End))
		}
	}
	slices.Sort(ends)

	for n := 1; n < len(ends); n++ {
		gap = max(gap, ends[n].Sub(ends[n-1]))
	}
	return gap
}

const (
	// minCalls is the number of calls from which an operation can be regular.
	minCalls = 4
	// An operation is heavy if it has this share of the regular bytes of its process.
	heavyShare = 0.05
	// A light operation that is this many times rarer than the heavy ones, such as one for logging, does not define the step.
	maxLightRatio = 8
	// Programs with a barrier usually have one per step, however many buckets they have.
	maxBarrierRatio = 256
)

// A process holds the regular operations of one process.
type process struct {
	account   *observe.Account
	traffic   []observe.Traffic // with only the regular tallies
	steady    observe.Interval  // over which period is averaged
	period    float64           // of its step, in seconds
	seconds   float64           // that the totals of its tallies would take at its steady pace
	computing float64           // share of its time
}

// measureProcesses returns the processes that have regular operations, in the order of their launch ranks.
func measureProcesses(records []*observe.Record) (processes []*process) {
	latest := map[int]*observe.Record{}
	for _, r := range records {
		other := latest[r.Group.LaunchRank]
		if r.Account != nil && (other == nil || r.Time > other.Time) {
			latest[r.Group.LaunchRank] = r
		}
	}

	for _, launchRank := range slices.Sorted(maps.Keys(latest)) {
		account := latest[launchRank].Account
		p := &process{account: account, traffic: regularTraffic(account.Traffic)}
		if len(p.traffic) > 0 {
			p.measureStep()
			processes = append(processes, p)
		}
	}
	return processes
}

func isRepeated(t observe.Tally) bool {
	return t.Calls >= minCalls && t.Steady.Calls > 0 && t.Steady.Duration() > 0
}

// regularTraffic returns the traffic of a process without the operations that do not belong to its main loop.
func regularTraffic(all []observe.Traffic) (regular []observe.Traffic) {
	// A group that has changed its members appears several times. The latest that has run for some steps counts.
	var current []observe.Traffic
	for _, t := range all {
		if slices.ContainsFunc(t.Tallies, isRepeated) {
			current = slices.DeleteFunc(current, func(other observe.Traffic) bool { return other.Group == t.Group })
			current = append(current, t)
		}
	}

	// A few calls can span a long time, as do barriers between the phases of a program. Many calls can be a short burst.
	const manyCalls = 64
	var loop observe.Interval
	weight := func(i observe.Interval) float64 { return i.Duration().Seconds() * float64(min(i.Calls, manyCalls)) }
	for _, t := range current {
		for _, tally := range t.Tallies {
			if isRepeated(tally) && weight(tally.Steady) > weight(loop) {
				loop = tally.Steady
			}
		}
	}

	for _, t := range current {
		t.Tallies = slices.DeleteFunc(slices.Clone(t.Tallies), func(tally observe.Tally) bool {
			return !isRepeated(tally) || !covers(tally.Steady, loop)
		})
		if len(t.Tallies) > 0 {
			regular = append(regular, t)
		}
	}
	return regular
}

// covers reports whether i covers a good part of the main loop. That is judged by the time or else by the bytes, since
// a single pause may take most of the time.
func covers(i, loop observe.Interval) bool {
	shared := min(i.End, loop.End).Sub(max(i.Start, loop.Start))
	byTime := shared >= loop.Duration()/4
	byBytes := shared > 0 && i.AllBytes > loop.AllBytes/4
	return byTime || byBytes
}

// measureStep sets the fields of p from its traffic, which must have a tally.
func (p *process) measureStep() {
	var tallies []observe.Tally
	bytes := 0.0
	for _, t := range p.traffic {
		for _, tally := range t.Tallies {
			tallies = append(tallies, tally)
			bytes += float64(tally.Bytes)
		}
	}

	marker := stepMarker(tallies, bytes)
	p.steady = marker.Steady
	steady := &p.steady
	p.period = steady.Duration().Seconds() / float64(steady.Calls)
	p.computing = steady.Computing.Seconds() / steady.Duration().Seconds()

	// The marker's total may include calls outside the loop, such as barriers. The bytes hardly do.
	steps := float64(marker.Calls)
	if bytes > 0 && steady.AllBytes > 0 {
		steps = bytes / float64(steady.AllBytes) * float64(steady.Calls)
	}
	p.seconds = steps * p.period
}

// stepMarker returns the tally that has one call per step. bytes is the sum over all tallies.
func stepMarker(tallies []observe.Tally, bytes float64) observe.Tally {
	byCalls := slices.SortedStableFunc(slices.Values(tallies), func(a, b observe.Tally) int { return cmp.Compare(a.Calls, b.Calls) })
	heavy := slices.IndexFunc(byCalls, func(t observe.Tally) bool { return float64(t.Bytes) >= heavyShare*bytes })
	rarestHeavy := byCalls[max(heavy, 0)]

	for _, t := range byCalls {
		ratio := float64(rarestHeavy.Calls) / float64(t.Calls)
		maxRatio := float64(maxLightRatio)
		if t.Name == observe.Barrier {
			maxRatio = maxBarrierRatio
		}

		// The ratio is rounded, since the totals can end within a step. If it is 1, the heavy operation has the
		// more reliable times.
		if ratio >= 1.5 && ratio <= maxRatio+0.5 {
			return t
		}
	}
	return rarestHeavy
}
