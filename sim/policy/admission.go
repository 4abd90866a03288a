package policy

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim"
)

// Everybody comes in at once.
var Everybody = Admission{"all", func(*sim.View, *sim.Active, int) bool { return true }}

// ByLoad lets jobs in while those inside want no more than so many times the GPUs that there are. The last one may go beyond, as in S.
// Agarwal and others, "Blox: A Modular Toolkit for Deep Learning Schedulers", 2024.
func ByLoad(times float64) Admission {
	return Admission{fmt.Sprintf("load=%g", times), func(v *sim.View, _ *sim.Active, demand int) bool {
		return float64(demand) <= times*float64(v.Cluster().GPUs())
	}}
}
