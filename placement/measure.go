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

// Measure derives a job description from the records of one run. It sets Ranks, StepS, Groups and Mesh. The
// records can come from allreduce.Group.FlightRecord on each rank, or from [observe.Load]. One record per
// process suffices. A process needs no record at all if, in each of its groups, another member has one.
//
// Records do not say where a training step begins, so Measure infers the step from how often the calls
// repeat. It takes the operation of the main loop that repeats least often, and counts one step per call. It
// disregards a small operation that is far rarer than the large ones, such as one for logging. Operations
// that run only at the start or the end of the program are left out of the description.
//
// If a program makes the same call twice per iteration and no other call, Measure finds two steps per
// iteration. Each has half the computing and half the traffic, so predicted slowdowns are the same.
//
// StepS is the measured time of a step minus the time of its communication. It includes the time for which
// ranks wait for each other's computing, as the stages of a pipeline do.
//
// Measure returns an error if no operation has been repeated at least four times.
func Measure(records []*observe.Record) (*Job, error) {
	processes := measureProcesses(records)
	if len(processes) == 0 {
		return nil, fmt.Errorf("placement: no rank has repeated an operation %d times; measure the job after more steps", minCalls)
	}

	// The job's step is the median of the processes' periods. A process that takes no part in the job's rarest
	// operation sees only a fraction of the step as its period.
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

	// StepS is the step minus the communication that computing does not hide. How much is hidden depends on
	// StepS itself. To break the cycle, compute the communication with a lower bound for StepS: the computing
	// time of the process that computes most.
	lowerBound := min(busiest, 1) * step
	j.StepS = lowerBound
	communication := j.exposed(seconds)
	j.StepS = round4(max(lowerBound, step-communication))

	if err := j.Validate(); err != nil {
		return nil, errors.Join(errors.New("placement: the records contradict each other; pass those of one run"), err)
	}
	return j, nil
}

// LongestPause looks for an interruption, such as a checkpoint, that distorts the step time that [Measure]
// averages. It returns the longest pause between two operations, and its share of the period that Measure
// averages over. It returns zeros if no pause lasted at least three steps. It can find a pause only among the
// latest operations, because a record lists only those individually.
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
	// An operation is regular if it belongs to the main loop of the program. minCalls is the fewest calls for
	// which an operation can count as regular.
	minCalls = 4
	// An operation is heavy if it moves at least this share of the bytes of all regular operations of its
	// process, and light otherwise.
	heavyShare = 0.05
	// A light operation defines the step only if it is at most this many times rarer than the rarest heavy one.
	// An even rarer one, such as an AllReduce for logging, probably does not run in every step.
	maxLightRatio = 8
	// maxBarrierRatio replaces maxLightRatio for barriers. A program with a barrier usually has one per step,
	// however many AllReduce calls the step makes for its gradients.
	maxBarrierRatio = 256
)

// A process holds the regular operations of one process.
type process struct {
	account   *observe.Account
	traffic   []observe.Traffic // with only the regular tallies
	steady    observe.Interval  // the interval over which period is averaged
	period    float64           // of its step, in seconds
	seconds   float64           // the number of steps that its tallies cover, times period
	computing float64           // fraction of the steady interval in which it computed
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
	// A group whose members have changed, as after Shrink, has one entry for each set of members. Keep only the
	// latest entry that has repeated an operation.
	var current []observe.Traffic
	for _, t := range all {
		if slices.ContainsFunc(t.Tallies, isRepeated) {
			current = slices.DeleteFunc(current, func(other observe.Traffic) bool { return other.Group == t.Group })
			current = append(current, t)
		}
	}

	// Find the interval of the main loop. The longest interval could be that of a few barriers between the
	// phases of the program, and the one with the most calls could be a short burst. So weigh each interval by
	// both its duration and its calls, and count at most manyCalls calls.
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

// covers reports whether an operation whose calls span the interval i belongs to the main loop. That is the
// case if i overlaps at least a quarter of the loop's time. A single pause may take most of that time,
// however. So i also qualifies if it overlaps the loop and the process moved more than a quarter of the
// loop's bytes during i.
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

	// Estimate how many steps the tallies cover. The marker's total count can be too high, because it includes
	// calls outside the loop, such as barriers during setup. Such calls move few bytes, so it is more accurate
	// to divide the total bytes by the bytes per step.
	steps := float64(marker.Calls)
	if bytes > 0 && steady.AllBytes > 0 {
		steps = bytes / float64(steady.AllBytes) * float64(steady.Calls)
	}
	p.seconds = steps * p.period
}

// stepMarker returns the tally of the operation that seems to have one call per step. bytes is the sum over
// all tallies.
//
// By default, that is the heavy operation with the fewest calls. A light operation replaces it if it is
// somewhat rarer. For example, with 400 large AllReduce calls for gradients and 100 small ones for the loss,
// the loss marks the step. With only 10 small ones, the ratio exceeds maxLightRatio, and the large calls mark
// the step.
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

		// The limits allow for rounding, because the record may have been taken in the middle of a step. If both
		// operations are equally frequent, keep the heavy one, whose times are more reliable.
		if ratio >= 1.5 && ratio <= maxRatio+0.5 {
			return t
		}
	}
	return rarestHeavy
}
