package policy

import (
	"fmt"
	"math/rand/v2"

	"github.com/ringo-ccl/ringo/sim"
)

// Epochs runs every job for its full duration.
var Epochs = Termination{
	Name:     "epochs",
	Fraction: func(*sim.Job) float64 { return 1 },
}

// ByLoss stops a job once its normalized loss is within threshold, in (0, 1), of its final loss.
// Jobs without a [sim.Job.Loss] follow the workload of S. Agarwal et al., "Blox", 2024: a random 75%
// come within 0.002 after 40% of their work, and the others improve steadily until the end.
// The final loss of a real job is unknown and taken to be 0.
func ByLoss(seed uint64, threshold float64) Termination {
	return Termination{
		Name: fmt.Sprintf("loss=%g", threshold),
		Fraction: func(j *sim.Job) float64 {
			if j.Loss == 0 && convergesEarly(seed, j) {
				return sim.EarlyConvergence.Reaches(threshold)
			}
			return j.Loss.Reaches(threshold)
		},
		Converged: func(loss float64) bool { return loss <= threshold },
	}
}

// convergesEarly draws whether j is among the jobs of Blox's workload that converge early. Each job
// has its own generator, so the answer is the same under every policy and on every call.
func convergesEarly(seed uint64, j *sim.Job) bool {
	const probability = 0.75
	r := rand.New(rand.NewPCG(seed, uint64(j.ID)))
	return r.Float64() < probability
}
