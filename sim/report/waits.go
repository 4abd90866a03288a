package report

import (
	"cmp"
	"fmt"
	"io"
	"math/bits"
	"slices"
	"strconv"
	"text/tabwriter"
	"time"

	"gonum.org/v1/gonum/stat"

	"github.com/ringo-ccl/ringo/sim"
)

// WaitGroup compares the recorded and simulated queueing delays of a group of jobs.
type WaitGroup struct {
	By        string    `json:"by"`   // "all", "gpus" or "user"
	Name      string    `json:"name"` // a range of GPU counts, or a user
	Jobs      int       `json:"jobs"`
	Recorded  WaitStats `json:"recorded"`
	Simulated WaitStats `json:"simulated"`
}

// WaitStats summarizes queueing delays, in seconds.
type WaitStats struct {
	Mean float64 `json:"mean_s"`
	P95  float64 `json:"p95_s"`
}

// waitStats summarizes seconds, which it sorts in place.
func waitStats(seconds []float64) WaitStats {
	slices.Sort(seconds)
	return WaitStats{
		Mean: stat.Mean(seconds, nil),
		P95:  stat.Quantile(0.95, stat.Empirical, seconds, nil),
	}
}

// CompareWaits groups the completed jobs that have a recorded wait, which is given by job ID. It
// returns the group of all jobs, the groups by ascending size, and the users by descending job count.
func CompareWaits(r *sim.Result, recorded map[int]sim.Time) []WaitGroup {
	var jobs []sim.JobResult
	for _, jr := range r.Jobs {
		if _, ok := recorded[jr.ID]; ok {
			jobs = append(jobs, jr)
		}
	}

	// Groups are in order of first appearance, so this also orders the groups by size.
	slices.SortStableFunc(jobs, func(a, b sim.JobResult) int { return cmp.Compare(a.GPUs, b.GPUs) })
	all := groupWaits(jobs, recorded, "all", func(*sim.Job) string { return "" })
	sizes := groupWaits(jobs, recorded, "gpus", sizeRange)

	users := groupWaits(jobs, recorded, "user", func(j *sim.Job) string { return cmp.Or(j.User, "(unknown)") })
	slices.SortFunc(users, func(a, b WaitGroup) int {
		return cmp.Or(cmp.Compare(b.Jobs, a.Jobs), cmp.Compare(a.Name, b.Name))
	})
	return slices.Concat(all, sizes, users)
}

// groupWaits returns one group for each name that nameOf gives to a job, in order of first appearance.
func groupWaits(jobs []sim.JobResult, recorded map[int]sim.Time, by string, nameOf func(*sim.Job) string) []WaitGroup {
	var names []string
	recordedWaits := map[string][]float64{}
	simulatedWaits := map[string][]float64{}
	for _, jr := range jobs {
		name := nameOf(jr.Job)
		if recordedWaits[name] == nil {
			names = append(names, name)
		}
		recordedWaits[name] = append(recordedWaits[name], recorded[jr.ID].Seconds())
		simulatedWaits[name] = append(simulatedWaits[name], jr.Wait().Seconds())
	}

	var groups []WaitGroup
	for _, name := range names {
		groups = append(groups, WaitGroup{
			By:        by,
			Name:      name,
			Jobs:      len(recordedWaits[name]),
			Recorded:  waitStats(recordedWaits[name]),
			Simulated: waitStats(simulatedWaits[name]),
		})
	}
	return groups
}

// sizeRange returns the range of GPU counts that includes j: 1, 2, 3-4, 5-8 and so on.
func sizeRange(j *sim.Job) string {
	if j.GPUs <= 2 {
		return strconv.Itoa(j.GPUs)
	}
	most := 1 << bits.Len(uint(j.GPUs-1)) // j.GPUs rounded up to a power of two
	return fmt.Sprintf("%d-%d", most/2+1, most)
}

// WriteWaits writes groups as a table.
func WriteWaits(w io.Writer, groups []WaitGroup) error {
	duration := func(seconds float64) time.Duration { return time.Duration(seconds) * time.Second }

	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "wait\tjobs\trecorded mean\tsimulated mean\trecorded p95\tsimulated p95")
	for _, g := range groups {
		fmt.Fprintf(table, "%s %s\t%d\t%v\t%v\t%v\t%v\n", g.By, g.Name, g.Jobs,
			duration(g.Recorded.Mean), duration(g.Simulated.Mean), duration(g.Recorded.P95), duration(g.Simulated.P95))
	}
	return table.Flush()
}
