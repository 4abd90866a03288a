package sim

import (
	"math/bits"
	"time"
)

// A Forecast estimates run times from what a real scheduler knows: time limits and completed
// jobs. The zero value is ready for use in one simulation.
type Forecast struct {
	seen   int // completed jobs that bySize includes
	bySize [bits.UintSize + 1]sizeClass
}

// A sizeClass sums up the completed jobs whose GPU counts have the same bit length: 1, 2 to 3, 4 to 7,
// and so on.
type sizeClass struct {
	jobs    float64
	seconds float64 // total run time
}

// priorRunTime counts as one completed job of every size.
const priorRunTime = 4 * time.Hour

// Remaining estimates j's remaining run time as the mean of the completed jobs of a similar size,
// or as j's run time so far if that is longer. It never exceeds the time limit.
func (f *Forecast) Remaining(v *View, j *JobState) Time {
	// During a run, results are only appended. They are sorted by ID when it ends.
	f.addCompleted(v.s.result.Jobs[f.seen:])

	class := f.classOf(j.Job)
	meanSeconds := (class.seconds + priorRunTime.Seconds()) / (class.jobs + 1)
	estimate := max(j.RunTime(), Time(meanSeconds*1e9))
	if j.Limit > 0 {
		return min(estimate, j.Limit)
	}
	return estimate
}

func (f *Forecast) addCompleted(jobs []JobResult) {
	for _, j := range jobs {
		class := f.classOf(j.Job)
		class.jobs++
		class.seconds += j.GPUTime.Seconds() / float64(max(j.GPUs, 1))
		f.seen++
	}
}

func (f *Forecast) classOf(j *Job) *sizeClass {
	return &f.bySize[bits.Len(uint(j.GPUs))]
}
