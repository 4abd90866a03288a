package placement

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
)

// Job describes a job's size, communication and topology constraints. The communication is either one
// AllReduce per step, given by Bytes and Overlap, or that of Groups. [Measure] derives a Job from a run.
type Job struct {
	Version int    `json:"version"`
	Name    string `json:"name,omitempty"`
	// Ranks is the number of ranks. An elastic job sets Min to the fewest ranks it can run with;
	// zero means Ranks.
	Ranks int `json:"ranks"`
	Min   int `json:"min,omitempty"`
	// Bytes is the size of the AllReduce in each step.
	Bytes float64 `json:"bytes,omitempty"`
	// StepS is the compute time of one step in seconds: its duration on an infinitely fast network.
	StepS float64 `json:"step_s,omitempty"`
	// Overlap is the fraction of the AllReduce, from 0 to 1, that overlaps with computation.
	// "arbench tune" measures it.
	Overlap float64 `json:"overlap,omitempty"`
	// Groups describes the communication in detail, instead of Bytes and Overlap.
	Groups []Group `json:"groups,omitempty"`
	// Mesh is set if the program arranges its ranks with allreduce.NewMesh. A prediction then assigns them to
	// their positions in the same way.
	Mesh Mesh `json:"mesh,omitempty"`
	// RemainingS is the expected run time in seconds. It determines Preference.WaitS.
	RemainingS float64 `json:"remaining_s,omitempty"`
	// ClusterLoad is the fraction of the cluster's slots that jobs need on average, above 0 and below 1.
	// The default is 0.8. See [Job.MaxWait].
	ClusterLoad float64 `json:"cluster_load,omitempty"`
	// StrictQueue states that no later job starts while this one waits, as with Kueue's StrictFIFO or
	// Slurm's sched/builtin. ClusterLoad then has no effect.
	StrictQueue bool `json:"strict_queue,omitempty"`
	// RanksPerPod is the number of ranks in a pod or container. Ranks in different pods share no
	// memory. Zero means that all ranks of a node share memory.
	RanksPerPod int `json:"ranks_per_pod,omitempty"`
	// MultiNodeNVLink states that the job communicates over NVLink between nodes, as NCCL can. Ringo
	// itself uses the NICs there.
	MultiNodeNVLink bool `json:"multi_node_nvlink,omitempty"`
	// Require, if set, names a level at which all ranks must share a domain.
	Require string `json:"require,omitempty"`
	// Segment, if greater than 1, divides the job into groups of that many consecutive ranks, such
	// as tensor-parallel groups. Each group must share a domain of the level SegmentIn.
	Segment   int    `json:"segment,omitempty"`
	SegmentIn string `json:"segment_in,omitempty"`
}

// ParseJob decodes and validates a JSON-encoded Job. It rejects unknown fields, further documents and a
// version above [Version].
func ParseJob(b []byte) (*Job, error) {
	if err := fileversion.CheckJSON("placement: job", b, Version); err != nil {
		return nil, err
	}

	j := &Job{}
	if err := input.DecodeJSON(b, j); err != nil {
		return nil, fmt.Errorf("placement: parse job: %w", err)
	}

	j.Version = Version
	return j, j.Validate()
}

// maxRanks is the upper limit for Job.Ranks.
const maxRanks = 1 << 20

// Validate returns an error if a field of j is out of range or inconsistent with another.
func (j *Job) Validate() error {
	finiteNonNegative := func(x float64) bool { return x >= 0 && !math.IsInf(x, 0) }
	segmented := j.Segment > 1
	hasSegmentLevel := j.SegmentIn != ""

	// The negated range checks also reject NaN.
	switch {
	case j.Name != "" && !validName(j.Name):
		return fmt.Errorf("placement: invalid job name %q; use only letters, digits, dots, dashes and underscores", j.Name)
	case j.Ranks < 1 || j.Ranks > maxRanks:
		return fmt.Errorf("placement: job has %d ranks, want 1 to %d", j.Ranks, maxRanks)
	case j.Min < 0 || j.Min > j.Ranks:
		return fmt.Errorf("placement: job has min %d, want 0 to %d (ranks)", j.Min, j.Ranks)
	case !finiteNonNegative(j.Bytes) || !finiteNonNegative(j.StepS) || !finiteNonNegative(j.RemainingS):
		return errors.New("placement: job's bytes, step_s and remaining_s must be finite and non-negative")
	case !(j.Overlap >= 0 && j.Overlap <= 1):
		return fmt.Errorf("placement: job has overlap %v, want 0 to 1", j.Overlap)
	case !(j.ClusterLoad >= 0 && j.ClusterLoad < 1):
		return fmt.Errorf("placement: job has cluster_load %v, want a fraction below 1", j.ClusterLoad)
	case j.RanksPerPod < 0:
		return fmt.Errorf("placement: job has ranks_per_pod %d, want 0 or more", j.RanksPerPod)
	case j.Segment < 0 || segmented != hasSegmentLevel:
		return errors.New("placement: segment (at least 2 ranks) and segment_in (a level name) must be set together")
	case segmented && (j.Ranks%j.Segment != 0 || j.Min%j.Segment != 0):
		return fmt.Errorf("placement: ranks (%d) and min (%d) must be multiples of segment (%d)", j.Ranks, j.Min, j.Segment)
	}
	return j.validateGroups()
}

// StepTime returns the duration of a step, given the Seconds of its [Cost]. Overlap hides at most StepS
// seconds of the AllReduce.
func (j *Job) StepTime(allReduce float64) float64 {
	return j.StepS + notHidden(allReduce, j.Overlap, j.StepS)
}

// DefaultClusterLoad is the default of Job.ClusterLoad.
const DefaultClusterLoad = 0.8

// toleratedWaste is the fraction of its GPU time that a job may waste without waiting for a better placement.
// A wait has a cost too, because the GPUs that the job declines stay idle.
const toleratedWaste = 0.05

// MaxWait returns how many seconds j should wait to avoid a placement that wastes the given fraction of its
// GPU time. A placement on which a step takes 1.25 times as long has a waste of 0.25. The first 0.05 are
// tolerated, so the result is
//
//	RemainingS × (waste - 0.05) / (1 - ClusterLoad)
//
// The numerator is the time that the job itself would lose. The job would also keep its GPUs from other jobs
// for that much longer, and those jobs would in turn delay others. As in the busy period of a queue, all
// these delays add up to 1/(1 - ClusterLoad) times the first.
//
// With StrictQueue, the result is only the numerator. A waiting job then holds up all later jobs, so the cost
// of waiting is multiplied by the same factor as the cost of running slowly.
func (j *Job) MaxWait(waste float64) float64 {
	ownLoss := j.RemainingS * max(waste-toleratedWaste, 0)
	if j.StrictQueue {
		return ownLoss
	}
	return ownLoss / (1 - cmp.Or(j.ClusterLoad, DefaultClusterLoad))
}

func (j *Job) minRanks() int {
	if j.Min == 0 {
		return j.Ranks
	}
	return j.Min
}
