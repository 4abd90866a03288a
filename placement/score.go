package placement

import (
	"fmt"
	"strings"
)

// Prediction is the predicted performance of a job with a given placement.
type Prediction struct {
	// Level is the innermost level at which all ranks share a domain.
	Level string `json:"level"`
	// Algorithm and AllReduceS are the Algorithm and the Seconds of the job's [Cost].
	Algorithm  string  `json:"algorithm"`
	AllReduceS float64 `json:"allreduce_s,omitempty"`
	// StepS is the time of one step in seconds, including communication.
	StepS float64 `json:"step_s,omitempty"`
	// Slowdown is StepS relative to the best placement in the empty cluster. It is at least 1.
	Slowdown float64 `json:"slowdown,omitempty"`
	// Assumed reports that the times depend on an assumed link cost, and serve only to rank placements.
	Assumed bool `json:"assumed,omitempty"`
	// Order lists the ranks in optimal ring order.
	Order []int `json:"order"`
}

// Score predicts the performance of j with placement p. Compare placements by StepS; lower is
// better. Score returns an error if j is invalid, or if p is empty or has an invalid node index.
func Score(t *Topology, p Placement, j *Job) (Prediction, error) {
	if _, err := newSearch(t, nil, j); err != nil { // validates j and its level names
		return Prediction{}, err
	}
	if len(p) == 0 {
		return Prediction{}, fmt.Errorf("placement: the placement has no ranks")
	}
	if len(p) != j.Ranks && j.FixedSize() {
		return Prediction{}, fmt.Errorf("placement: the placement has %d ranks, want the %d that the job's groups describe", len(p), j.Ranks)
	}
	for rank, n := range p {
		if n < 0 || n >= len(t.nodes) {
			return Prediction{}, fmt.Errorf("placement: rank %d has node index %d, want 0 to %d", rank, n, len(t.nodes)-1)
		}
	}

	cost := t.AllReduce(p, j)
	pred := Prediction{
		Level:      t.levels[t.CommonLevel(p)].Name,
		Algorithm:  cost.Algorithm,
		AllReduceS: cost.Seconds,
		StepS:      j.StepTime(cost.Seconds),
		Slowdown:   1,
		Assumed:    t.assumed(t.CommonLevel(p), j),
		Order:      Order(t, p),
	}

	resized := *j
	resized.Ranks = len(p)
	if best := j.StepTime(t.MinAllReduce(&resized)); best > 0 {
		pred.Slowdown = max(1, pred.StepS/best)
	}
	return pred, nil
}

// Explain returns the result of [Score] as human-readable text. It omits times that are Assumed.
func Explain(t *Topology, p Placement, j *Job) (string, error) {
	pred, err := Score(t, p, j)
	if err != nil {
		return "", err
	}

	nodes := map[int]bool{}
	for _, n := range p {
		nodes[n] = true
	}

	var b strings.Builder
	fmt.Fprintf(&b, "%d ranks on %d nodes of one %s: ", len(p), len(nodes), pred.Level)
	if pred.Assumed {
		return b.String() + "some link costs are defaults, so no times are derived from them.", nil
	}

	if len(j.Groups) > 0 {
		fmt.Fprintf(&b, "communication adds %s to a step, which takes %s.", formatSeconds(pred.AllReduceS), formatSeconds(pred.StepS))
	} else {
		fmt.Fprintf(&b, "an AllReduce of %s takes %s.", formatBytes(j.Bytes), formatSeconds(pred.AllReduceS))
	}
	const negligibleSlowdown = 1.001
	if pred.Slowdown > negligibleSlowdown {
		fmt.Fprintf(&b, " A step takes %.2f times as long as in the smallest domain that could hold the job.", pred.Slowdown)
	}
	return b.String(), nil
}
