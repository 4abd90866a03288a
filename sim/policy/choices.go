package policy

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Overrides are pieces that a user puts in place of a policy's own. Empty ones stay.
type Overrides struct {
	Admission   string // all, or load=1.2: no more than so many times the GPUs are wanted by those inside
	Termination string // epochs, or loss=0.002: jobs end when their loss falls no more
	Placement   string // one of Placements
	Hints       string // one of HintLevels
	Lease       string // one of Leases
	Restart     time.Duration
	Seed        uint64
}

// Placements are those that a user can choose.
var Placements = []Placement{BestFit, FirstFree, Spread, Pack, Random, LeastFragments, Skew, Bandwidth}

// Leases are how schedulers take GPUs back.
var Leases = []string{
	"none",       // at once, for nothing
	"central",    // every job asks every five minutes whether it may go on: 0.1 s, and 1 ms for each GPU of the cluster
	"optimistic", // who has to stop hears of it, and all its ranks end the same step
}

// Apply changes p's pieces. Errors list what there is.
func (c *Overrides) Apply(p *Policy) error {
	if c.Admission != "" && c.Admission != "all" {
		factor, err := parseValue(c.Admission, "load")
		if err != nil {
			return fmt.Errorf("admission %s: give all, or a load as in load=1.2", c.Admission)
		}
		p.Admission = ByLoad(factor)
	}
	if c.Termination != "" && c.Termination != "epochs" {
		threshold, err := parseValue(c.Termination, "loss")
		if err != nil {
			return fmt.Errorf("termination %s: give epochs, or a part of the loss as in loss=0.002", c.Termination)
		}
		p.Termination = ByLoss(c.Seed, threshold)
	}
	if c.Placement != "" {
		found := false
		var names []string
		for _, x := range Placements {
			if x.Name == c.Placement {
				p.Placement, found = x, true
			}
			names = append(names, x.Name)
		}
		if !found {
			return fmt.Errorf("no placement is called %q; there are %s", c.Placement, strings.Join(names, ", "))
		}
	}
	if c.Restart > 0 {
		p.Launch.Restart = c.Restart
	}
	if err := p.applyLease(c.Lease); err != nil {
		return err
	}
	if c.Hints == "" {
		return nil
	}
	return p.applyHints(c.Hints)
}

// parseValue reads the number behind a name.
func parseValue(text, name string) (float64, error) {
	key, number, _ := strings.Cut(text, "=")
	x, err := strconv.ParseFloat(number, 64)
	if key != name || err != nil || !(x > 0) {
		return 0, fmt.Errorf("%s is no %s", text, name)
	}
	return x, nil
}

// applyLease has jobs pay for how GPUs are taken back.
func (p *Policy) applyLease(name string) error {
	switch name {
	case "", "none":
	case "central":
		p.Launch.Speed = func(v *sim.View, _ *sim.JobState) float64 {
			return 1 - (0.1+0.001*float64(v.Cluster().GPUs()))/300
		}
	case "optimistic":
		p.Launch.Exit = func(a *sim.JobState) time.Duration { return 2 * a.Step } // the step that runs, and one more
	default:
		return fmt.Errorf("no lease is called %q; there are %s", name, strings.Join(Leases, ", "))
	}
	return nil
}
