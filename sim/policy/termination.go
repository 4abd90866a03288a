package policy

import (
	"fmt"
	"math/rand/v2"

	"github.com/ringo-ccl/ringo/sim"
)

// Epochs runs every job for its full duration.
var Epochs = Termination{"epochs", func(*sim.Job) float64 { return 1 }}

// ByLoss approximates loss-based early stopping as in S. Agarwal et al., "Blox", 2024: a random 75%
// of jobs converge after 40% of their work. The threshold affects only the component's name.
func ByLoss(seed uint64, threshold float64) Termination {
	return Termination{fmt.Sprintf("loss=%g", threshold), func(j *sim.Job) float64 {
		if rand.New(rand.NewPCG(seed, uint64(j.ID))).Float64() < 0.75 {
			return 0.4
		}
		return 1
	}}
}
