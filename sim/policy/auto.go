package policy

import (
	"context"
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

// auto is a function to avoid an initialization cycle through [Definitions].
func auto() Definition {
	return Definition{
		Name:        "auto",
		Description: "periodically simulates candidate policies and switches to the one with the lowest mean JCT",
		Source:      "S. Agarwal et al., Blox: A Modular Toolkit for Deep Learning Schedulers, 2024",
		Options: []Option{
			{"candidates", "fifo-backfill/srtf/las", "policies to evaluate"},
			{"loads", "0/1.2/1.4", "admission limits to try with each policy; 0 means unlimited"},
			{"every", "50m", "interval between evaluations"},
		},
		New: newAuto,
	}
}

func newAuto(s *Setup) sim.Scheduler {
	a := &autoSelector{interval: s.round("every")}
	for name := range strings.SplitSeq(s.Text("candidates"), "/") {
		for load := range strings.SplitSeq(s.Text("loads"), "/") {
			a.candidates = append(a.candidates, autoCandidate{name: name, load: load, setup: s})
		}
	}

	// Build each candidate once, so that errors appear before the simulation starts.
	for _, candidate := range a.candidates {
		p, err := candidate.build()
		if err != nil {
			s.invalid("candidates", "policy names: "+err.Error())
			break
		}
		a.Terminator = p
	}
	return a
}

// autoCandidate is a policy with an admission limit.
type autoCandidate struct {
	name  string
	load  string // factor for [ByLoad]; 0 means unlimited
	setup *Setup
}

// build returns a new instance of the candidate. Policies are stateful, so each prediction needs its
// own.
func (c autoCandidate) build() (*Policy, error) {
	setup := *c.setup // New overwrites its options
	scheduler, err := New(c.name, &setup)
	if err != nil {
		return nil, err
	}
	p, ok := scheduler.(*Policy)
	if !ok {
		return nil, fmt.Errorf("policy %s cannot be a candidate", c.name)
	}

	// Parse the load as if it were one of the candidate's options.
	setup.values = map[string]string{"load": c.load}
	factor := setup.Number("load")
	if factor > 0 {
		p.Admission = ByLoad(factor)
	}
	return p, setup.err
}

// autoSelector delegates to the candidate with the lowest predicted JCT. At every interval, it
// simulates the current jobs to completion under each candidate, assuming no further arrivals.
type autoSelector struct {
	interval   sim.Time
	candidates []autoCandidate

	current      *Policy // nil before the first pass
	currentIndex int     // in candidates
	lastCompared sim.Time

	sim.Terminator // the same for all candidates
}

// Schedule implements [sim.Scheduler].
func (a *autoSelector) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	if a.current == nil || v.Now() >= a.lastCompared+a.interval {
		a.switchTo(v, a.predictBest(v))
		a.lastCompared = v.Now()
	}

	decisions, next := a.current.Schedule(v)
	return decisions, min(next, a.lastCompared+a.interval)
}

// predictBest returns the index of the first candidate with the lowest predicted mean JCT, or that of
// the current one if all predictions fail.
func (a *autoSelector) predictBest(v *sim.View) int {
	best := a.currentIndex
	bestJCT := sim.Never
	for i, candidate := range a.candidates {
		p, err := candidate.build()
		if err != nil {
			continue // already reported by New
		}
		jct, err := v.PredictJCT(context.Background(), p)
		if err == nil && jct < bestJCT {
			best = i
			bestJCT = jct
		}
	}
	return best
}

// switchTo makes a candidate the current policy. If it already is, it keeps its state.
func (a *autoSelector) switchTo(v *sim.View, index int) {
	if a.current != nil && index == a.currentIndex {
		return
	}

	p, err := a.candidates[index].build()
	if err != nil {
		return // already reported by New
	}
	if a.current != nil {
		p.takeOver(v)
	}
	a.current = p
	a.currentIndex = index
}

// takeOver takes over from another policy. Queued jobs must pass admission again.
func (p *Policy) takeOver(v *sim.View) {
	for _, j := range v.Running() {
		p.accept(j)
	}
	p.enqueue(v, v.Waiting())
	v.Arrived() // discard: new arrivals are included in Waiting
}
