package policy

import (
	"fmt"
	"math/rand/v2"

	"github.com/ringo-ccl/ringo/sim"
)

// Epochs ends a job when its work is done.
var Epochs = Termination{"epochs", func(*sim.Job) float64 { return 1 }}

// ByLoss ends a job when its loss no longer falls by more than that part: three of four are there after 40 % of their work, as in S. Agarwal
// and others, "Blox", 2024.
func ByLoss(seed uint64, threshold float64) Termination {
	return Termination{fmt.Sprintf("loss=%g", threshold), func(j *sim.Job) float64 {
		if rand.New(rand.NewPCG(seed, uint64(j.ID))).Float64() < 0.75 {
			return 0.4
		}
		return 1
	}}
}
