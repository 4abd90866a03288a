package policy

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim"
)

// AdmitAll comes in at once.
var AdmitAll = Admission{"all", func(*sim.View, *sim.JobState, int) bool { return true }}

// ByLoad lets jobs in while those inside want no more than so many times the GPUs that there are. The last one may go beyond, as in S.
// Agarwal and others, "Blox: A Modular Toolkit for Deep Learning Schedulers", 2024.
func ByLoad(factor float64) Admission {
	return Admission{fmt.Sprintf("load=%g", factor), func(v *sim.View, _ *sim.JobState, demand int) bool {
		return float64(demand) <= factor*float64(v.Cluster().GPUs())
	}}
}
