package sim

import "math"

// LossCurve is the decay rate k of a training loss that falls like exp(-k*p), where p is the
// completed fraction of the job. Losses are normalized to 1 at the start and 0 at the end, so the
// curve is a straight line if k is 0.
type LossCurve float64

// EarlyConvergence comes within 0.002 of the final loss after 40% of the job, like the converging
// jobs in S. Agarwal et al., "Blox", 2024. It solves exp(-0.4k) = 0.002, which is 2/10^3.
const EarlyConvergence LossCurve = (3*math.Ln10 - math.Ln2) / 0.4

// At returns the normalized loss after the fraction p of the job.
func (k LossCurve) At(p float64) float64 {
	if k == 0 {
		return 1 - p
	}
	// Expm1(-k*p) is the change of exp(-k*p) since the start, and Expm1(-k) is its total change.
	return 1 - math.Expm1(-float64(k)*p)/math.Expm1(-float64(k))
}

// Reaches returns the fraction of the job after which the normalized loss has the given value.
func (k LossCurve) Reaches(loss float64) float64 {
	if k == 0 {
		return 1 - loss
	}
	// This is the formula of At, solved for p.
	p := -math.Log1p((1-loss)*math.Expm1(-float64(k))) / float64(k)
	return min(1, p)
}
