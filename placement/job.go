package placement

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
)

// Job is what a job does, as far as placing it is concerned.
type Job struct {
	Version int    `json:"version"`
	Name    string `json:"name"`
	// Ranks is how many ranks the job has, and Min with how many it can do if there is no room; 0: with all.
	Ranks int `json:"ranks"`
	Min   int `json:"min,omitempty"`
	// Bytes is what each step all-reduces.
	Bytes float64 `json:"bytes"`
	// StepS is how many seconds a step takes without AllReduce: the inverse of the steps per second on one rank.
	StepS float64 `json:"step_s,omitempty"`
	// Overlap is the share of AllReduce, from 0 to 1, that runs while the ranks compute. arbench tune measures it.
	Overlap float64 `json:"overlap,omitempty"`
	// RemainingS is how many seconds the job will run. It decides how long waiting for a better place pays.
	RemainingS float64 `json:"remaining_s,omitempty"`
	// Require is the name of the outermost level in one domain of which all ranks must be; "": anywhere.
	Require string `json:"require,omitempty"`
	// Segment is how many ranks that follow one another must be in one domain of the level SegmentIn, as ranks do that
	// hold the parts of one layer. 0: none.
	Segment   int    `json:"segment,omitempty"`
	SegmentIn string `json:"segment_in,omitempty"`
}

// ParseJob reads a Job's JSON form and validates it.
func ParseJob(b []byte) (*Job, error) {
	var doc struct {
		Job
		Run json.RawMessage `json:"run"` // for package render
	}
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields() // "requires" would be ignored
	if err := d.Decode(&doc); err != nil {
		return nil, fmt.Errorf("placement: no job: %w", err)
	}
	j := &doc.Job
	if j.Version != Version {
		return nil, fmt.Errorf(`placement: the job has version %d; this program reads version %d: write "version": %[2]d`, j.Version, Version)
	}
	return j, j.Validate()
}

// maxRanks bounds what a job may ask for.
const maxRanks = 1 << 20

// Validate says what makes no sense in j, if anything.
func (j *Job) Validate() error {
	finite := func(x float64) bool { return x >= 0 && !math.IsInf(x, 0) }
	switch {
	case j.Name != "" && !validName.MatchString(j.Name):
		return fmt.Errorf("placement: the job is called %q; names have letters, digits, dots, dashes and underscores", j.Name)
	case j.Ranks < 1 || j.Ranks > maxRanks:
		return fmt.Errorf("placement: the job has %d ranks; want 1 to %d", j.Ranks, maxRanks)
	case j.Min < 0 || j.Min > j.Ranks:
		return fmt.Errorf("placement: the job has %d ranks and does with %d", j.Ranks, j.Min)
	case !finite(j.Bytes) || !finite(j.StepS) || !finite(j.RemainingS):
		return errors.New("placement: the job's bytes, step_s and remaining_s are numbers from 0")
	case !(j.Overlap >= 0 && j.Overlap <= 1):
		return fmt.Errorf("placement: the job's overlap is %v; want 0 to 1", j.Overlap)
	case j.Segment < 0 || (j.Segment > 1) != (j.SegmentIn != ""):
		return errors.New("placement: segment is a number of ranks, and segment_in the level that they share; give both or none")
	case j.Segment > 1 && (j.Ranks%j.Segment != 0 || j.Min%j.Segment != 0):
		return fmt.Errorf("placement: %d ranks, or the %d that will do, are no whole segments of %d", j.Ranks, j.Min, j.Segment)
	}
	return nil
}

// StepTime is how long a step takes with an AllReduce that takes that long, in seconds: what runs beside computing is at most
// as long as that.
func (j *Job) StepTime(allReduce float64) float64 {
	return j.StepS + max(allReduce*(1-j.Overlap), allReduce-j.StepS)
}

// minRanks is with how many ranks the job can do.
func (j *Job) minRanks() int {
	if j.Min == 0 {
		return j.Ranks
	}
	return j.Min
}
