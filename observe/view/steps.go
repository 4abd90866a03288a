package view

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
)

// plan replays the plan that the collective ran.
func (e *excerpt) plan() (*plan, error) {
	c := e.collective
	if c.Plan == nil {
		return nil, fmt.Errorf("the plan is unknown: the records of %s #%d do not name it", c.Name, c.Seq)
	}
	shape, err := e.trace.shape(c.Plan)
	if err != nil {
		return nil, err
	}
	return newPlan(c.Plan.Collective, c.Plan.Name, shape)
}

// shape returns the parameters with which the group ran p.
func (t *trace) shape(p *observe.Plan) (schedule.Shape, error) {
	size := t.Group.Size
	if len(t.records) < size {
		return schedule.Shape{}, fmt.Errorf("the plan is unknown: it depends on the hardware of all %d ranks, but only %d have a record",
			size, len(t.records))
	}

	s := schedule.Shape{Ranks: size, Root: p.Root, Shared: t.Group.Position.Shared, Hosts: make([][]int, size)}
	if p.Reordered {
		s.Order = make([]int, size)
	}
	for rank, r := range t.records {
		at := r.Group.Position
		if min(at.Host, at.Ring) < 0 || max(at.Host, at.Ring) >= size {
			return s, errors.New("the plan is unknown: the position of a rank is out of range")
		}

		s.Hosts[at.Host] = append(s.Hosts[at.Host], rank)
		s.Rails = append(s.Rails, at.Rail)
		s.Sites = append(s.Sites, at.Site)
		if p.Reordered {
			s.Order[at.Ring] = rank
		}
	}
	s.Hosts = slices.DeleteFunc(s.Hosts, func(ranks []int) bool { return len(ranks) == 0 })
	return s, nil
}

// stepTimes relates the steps of a plan to the timeline of a collective that ran it.
type stepTimes struct {
	// Ends holds the time at which each step was complete. It starts at 0 and strictly increases.
	Ends []observe.Time `json:"ends"`
	// Measured is false if the records lack some of the messages. The steps are then spaced evenly.
	Measured bool `json:"measured"`
}

func (e *excerpt) stepTimes() (*stepTimes, error) {
	p, err := e.plan()
	if err != nil {
		return nil, err
	}

	times := new(stepTimes)
	times.Ends, times.Measured = e.measureSteps(p)
	if !times.Measured {
		times.Ends = e.spaceSteps(len(p.Rounds))
	}

	// The ranks overlap the steps, so one may be complete before its predecessor.
	for i := 1; i < len(times.Ends); i++ {
		times.Ends[i] = max(times.Ends[i], times.Ends[i-1]+1)
	}
	return times, nil
}

// measureSteps returns the time at which the last transfer of each step arrived. Spans do not name their chunks,
// so a transfer counts as complete when its link has delivered the share of its bytes that the plan has sent on it
// so far.
func (e *excerpt) measureSteps(p *plan) (ends []observe.Time, ok bool) {
	if e.collective.Incomplete || e.knownFrom() > 0 {
		return nil, false
	}

	type linkProgress struct {
		arrivals                []observe.Span // not yet assigned to a transfer
		latest                  observe.Time   // end of the last assigned one
		totalBytes, totalChunks int
		bytes, chunks           int // assigned
	}
	links := map[[2]int]*linkProgress{}
	for _, r := range p.Rounds {
		for _, t := range r.Transfers {
			key := [2]int{t.From, t.To}
			if links[key] == nil {
				links[key] = new(linkProgress)
			}
			links[key].totalChunks += t.Hi - t.Lo
		}
	}
	for _, r := range e.records {
		for _, s := range r.Spans {
			if l := links[[2]int{s.Peer, r.Group.Rank}]; l != nil && s.Stage == observe.Receiving {
				l.arrivals = append(l.arrivals, s)
				l.totalBytes += s.Bytes
			}
		}
	}

	ends = make([]observe.Time, len(p.Rounds))
	for step, r := range p.Rounds {
		for _, t := range r.Transfers {
			l := links[[2]int{t.From, t.To}]
			if l.totalBytes == 0 {
				return nil, false
			}

			// Chunks differ in size by an element, so take a message if most of it is within the share.
			l.chunks += t.Hi - t.Lo
			share := l.totalBytes * l.chunks / l.totalChunks
			for len(l.arrivals) > 0 && l.bytes+l.arrivals[0].Bytes/2 <= share {
				l.bytes += l.arrivals[0].Bytes
				l.latest = l.arrivals[0].End
				l.arrivals = l.arrivals[1:]
			}
			ends[step] = max(ends[step], l.latest)
		}
	}
	return ends, true
}

// spaceSteps divides the time from the last rank's arrival to the end among n steps, of which step 0 takes none.
func (e *excerpt) spaceSteps(n int) []observe.Time {
	var arrival observe.Time
	for _, r := range slices.Concat(e.records, e.untimed) {
		arrival = max(arrival, r.Operations[0].Start)
	}

	ends := make([]observe.Time, n)
	for step := 1; step < n; step++ {
		ends[step] = arrival + (e.collective.Duration-arrival)*observe.Time(step)/observe.Time(n-1)
	}
	return ends
}
