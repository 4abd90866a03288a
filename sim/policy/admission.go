package policy

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim"
)

// AdmitAll admits every job on arrival.
var AdmitAll = Admission{
	Name:   "all",
	Admits: func(*sim.View, *sim.JobState, int) bool { return true },
}

// ByLoad admits jobs while the GPU demand of admitted jobs is at most factor times the online
// GPUs. The last job admitted may exceed the limit, as in S. Agarwal et al., "Blox: A Modular
// Toolkit for Deep Learning Schedulers", 2024.
func ByLoad(factor float64) Admission {
	return Admission{
		Name: fmt.Sprintf("load=%g", factor),
		Admits: func(v *sim.View, _ *sim.JobState, demand int) bool {
			return float64(demand) <= factor*float64(v.GPUs())
		},
	}
}
