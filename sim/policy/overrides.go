package policy

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Overrides replaces components of a policy. Zero fields leave the policy unchanged.
type Overrides struct {
	Admission   string // "all" or "load=X"; see [ByLoad]
	Termination string // "epochs" or "loss=X"; see [ByLoss]
	Placement   string // name of one of [Placements]
	Hints       string // one of [HintLevels]
	Lease       string // one of [Leases]
	Restart     time.Duration
	Seed        uint64
}

// Placements lists the placements that can be selected by name.
var Placements = slices.Concat(
	[]Placement{BestFit, Consolidate},
	RackRules,
	[]Placement{FirstFree, Spread, Pack, Random, LeastFragments, Skew, Bandwidth},
)

// RackRules lists the placements that know the topology but use no hints. Hints are judged against them.
var RackRules = []Placement{ConsolidateRacks, FewestRacks(sim.Never), FewestRacks(2 * time.Hour), FewestRacks(8 * time.Hour)}

// Leases lists the models of lease renewal and revocation overhead.
var Leases = []string{
	"none",       // no overhead
	"central",    // jobs renew every 5 minutes, costing 0.1 s plus 1 ms per GPU in the cluster
	"optimistic", // leases renew implicitly; a preempted job needs two steps to exit
}

// Apply applies the overrides to p. It can be used as [Setup.Customize].
func (o *Overrides) Apply(p *Policy) error {
	if o.Admission != "" && o.Admission != "all" {
		factor, err := parseValue(o.Admission, "load")
		if err != nil {
			return fmt.Errorf("invalid admission policy %q: want all or load=X with X > 0", o.Admission)
		}
		p.Admission = ByLoad(factor)
	}

	if o.Termination != "" && o.Termination != "epochs" {
		threshold, err := parseValue(o.Termination, "loss")
		if err != nil || threshold >= 1 {
			return fmt.Errorf("invalid termination policy %q: want epochs or loss=X with 0 < X < 1", o.Termination)
		}
		p.Termination = ByLoss(o.Seed, threshold)
	}

	if o.Placement != "" {
		placement, err := placementNamed(o.Placement)
		if err != nil {
			return err
		}
		p.Placement = placement
	}

	if o.Restart > 0 {
		p.Launch.Restart = o.Restart
	}
	if err := p.applyLease(o.Lease); err != nil {
		return err
	}

	// Hints come last because they wrap the placement chosen above.
	if o.Hints == "" {
		return nil
	}
	return p.applyHints(o.Hints)
}

// placementNamed looks up one of [Placements].
func placementNamed(name string) (Placement, error) {
	var names []string
	for _, placement := range Placements {
		if placement.Name == name {
			return placement, nil
		}
		names = append(names, placement.Name)
	}
	return Placement{}, fmt.Errorf("unknown placement %q; available: %s", name, strings.Join(names, ", "))
}

// parseValue parses "name=X", where X is a positive number.
func parseValue(text, name string) (float64, error) {
	key, number, _ := strings.Cut(text, "=")
	x, err := strconv.ParseFloat(number, 64)
	positive := x > 0 // false for NaN
	if key != name || err != nil || !positive {
		return 0, fmt.Errorf("got %q, want %s=X with X > 0", text, name)
	}
	return x, nil
}

// applyLease adds the overhead of the named lease model to p.
func (p *Policy) applyLease(name string) error {
	switch name {
	case "", "none": // no overhead
	case "central":
		p.Launch.Speed = centralLeaseSpeed
	case "optimistic":
		p.Launch.Exit = optimisticLeaseExit
	default:
		return fmt.Errorf("unknown lease model %q; available: %s", name, strings.Join(Leases, ", "))
	}
	return nil
}

// centralLeaseSpeed returns the fraction of a lease that is left for training if every job renews
// its lease with the scheduler, whose response time grows with the cluster.
func centralLeaseSpeed(v *sim.View, _ *sim.JobState) float64 {
	const (
		leaseSeconds  = 300
		baseSeconds   = 0.1
		secondsPerGPU = 0.001
	)
	renewalSeconds := baseSeconds + secondsPerGPU*float64(v.Cluster().GPUs())
	return 1 - renewalSeconds/leaseSeconds
}

// optimisticLeaseExit returns the time from the revocation of j's lease to its exit. The ranks
// finish the current step, in which they agree to stop, and one more.
func optimisticLeaseExit(j *sim.JobState) time.Duration {
	return 2 * j.Step
}
