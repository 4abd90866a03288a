package policy

import (
	"context"
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

// auto is a function, since it makes other rows of the table.
func auto() Definition {
	return Definition{Name: "auto", Description: "simulates what others would do with the present jobs, and does what the best of them would",
		Source: "S. Agarwal and others, Blox: A Modular Toolkit for Deep Learning Schedulers, 2024",
		Options: []Option{{"candidates", "fifo-backfill/srtf/las", "policies that are simulated"}, {"loads", "0/1.2/1.4", "each with these limits of admission; 0: none"},
			{"every", "50m", "how often they are compared"}},
		New: func(s *Setup) sim.Scheduler {
			a := &autoSelector{interval: s.Duration("every")}
			for name := range strings.SplitSeq(s.Text("candidates"), "/") {
				for load := range strings.SplitSeq(s.Text("loads"), "/") {
					a.candidates = append(a.candidates, func() (*Policy, error) { return candidate(name, load, *s) })
				}
			}
			for _, candidate := range a.candidates {
				p, err := candidate()
				if err != nil {
					s.invalid("candidates", "names of policies: "+err.Error())
					break
				}
				a.stopFraction = p.Termination.Fraction
			}
			return a
		}}
}

// candidate makes a policy with a limit of admission.
func candidate(name, load string, s Setup) (*Policy, error) {
	scheduler, err := New(name, &s)
	if err != nil {
		return nil, err
	}
	p, ok := scheduler.(*Policy)
	if !ok {
		return nil, fmt.Errorf("policy %s cannot be a candidate", name)
	}
	s.values = map[string]string{"load": load}
	if factor := s.Number("load"); factor > 0 {
		p.Admission = ByLoad(factor)
	}
	return p, s.err
}

// autoSelector runs the candidate that would do best. The first of equals wins.
type autoSelector struct {
	interval     sim.Time
	candidates   []func() (*Policy, error)
	current      *Policy
	chosen       int
	compared     sim.Time
	stopFraction func(*sim.Job) float64 // the same for all candidates
}

// StopFraction implements [sim.Terminator].
func (a *autoSelector) StopFraction(j *sim.Job) float64 { return a.stopFraction(j) }

// Schedule implements [sim.Scheduler].
func (a *autoSelector) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	if a.current == nil || v.Now() >= a.compared+a.interval {
		a.compare(v)
	}
	decisions, next := a.current.Schedule(v)
	return decisions, min(next, a.compared+a.interval)
}

// compare simulates the candidates, and puts the best in charge.
func (a *autoSelector) compare(v *sim.View) {
	best, least := a.chosen, sim.Never
	for i, candidate := range a.candidates {
		p, err := candidate()
		if err != nil {
			continue // which New has reported
		}
		if mean, err := v.PredictJCT(context.Background(), p); err == nil && mean < least {
			best, least = i, mean
		}
	}
	if a.compared = v.Now(); a.current != nil && best == a.chosen {
		return
	}
	p, err := a.candidates[best]()
	if err != nil {
		return
	}
	if a.current != nil { // the new one decides again whom to admit
		p.adopt(v)
	}
	a.current, a.chosen = p, best
}

// adopt takes over the jobs of another policy.
func (p *Policy) adopt(v *sim.View) {
	for _, a := range v.Running() {
		p.jobs, p.demand = append(p.jobs, a), p.demand+a.GPUs
	}
	p.pending = append(p.pending, v.Waiting()...)
	v.Arrived() // are among them
}
