package diagnose

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// A Process is the state of one launch rank, over all its groups.
type Process struct {
	LaunchRank int    `json:"launch_rank"`
	Host       string `json:"host,omitempty"`
	PID        int    `json:"pid,omitempty"`
	// Time is nil if no record of the process has an account.
	Time *Shares `json:"time,omitempty"`

	// Current is the rank of the process that says the most about what it is doing.
	Current *Rank `json:"-"`

	ranks         []*Rank // in all groups
	blocker       *Rank   // the rank at fault if this process is stuck because of another, or nil
	total, recent observe.Totals
}

// Shares divide the time since a process has joined. The three shares add up to 1; see [observe.Totals].
type Shares struct {
	Seconds      float64 `json:"seconds"`
	Computing    float64 `json:"computing"`
	Transferring float64 `json:"transferring"`
	Waiting      float64 `json:"waiting"`
	// WaitingFor is the launch rank that causes at least half of the waiting, if there is one. It is a
	// straggler if the waits lead to one, and otherwise the process that this one waits for directly.
	WaitingFor *int `json:"waiting_for,omitempty"`
}

// newProcesses returns the processes of groups by launch rank.
func newProcesses(groups []*Group) []*Process {
	ranks := map[int][]*Rank{}
	for _, g := range groups {
		for i := range g.Ranks {
			r := &g.Ranks[i]
			ranks[r.LaunchRank] = append(ranks[r.LaunchRank], r)
		}
	}

	var processes []*Process
	for _, launchRank := range slices.Sorted(maps.Keys(ranks)) {
		processes = append(processes, newProcess(ranks[launchRank]))
	}
	return processes
}

// newProcess is given all ranks that have the same launch rank.
func newProcess(ranks []*Rank) *Process {
	current := slices.MinFunc(ranks, byRelevance)
	p := &Process{LaunchRank: current.LaunchRank, Host: current.Host, PID: current.PID, Current: current}

	// An older group may still list the process that this one has replaced.
	p.ranks = slices.DeleteFunc(ranks, func(r *Rank) bool { return r.process() != current.process() })
	p.setTotals()
	return p
}

// statesByRelevance lists the states of a rank, starting with the one that says the most about its process.
var statesByRelevance = []State{Running, NoResponse, Joining, Idle, Failed, NotJoined, NoDump, Left}

// byRelevance orders the ranks of a process. Among the running ones, it puts the one that has been blocked the
// longest first, and among the idle ones the one that was active last.
func byRelevance(a, b *Rank) int {
	if a.State != b.State {
		return slices.Index(statesByRelevance, a.State) - slices.Index(statesByRelevance, b.State)
	}
	if a.State == Running {
		return cmp.Compare(b.Seconds, a.Seconds)
	}
	return cmp.Compare(b.lastActive(), a.lastActive())
}

// lastActive returns the time at which the latest operation of r ended, or 0. One that was not timed may have been
// just now, because the calls of a straggler never have to wait.
func (r *Rank) lastActive() observe.Time {
	if r.record == nil || len(r.record.Operations) == 0 {
		return 0
	}
	latest := r.record.Operations[len(r.record.Operations)-1]
	return cmp.Or(latest.End, r.record.Time)
}

// setTotals combines the accounts of p, of which it has one per call of Join.
func (p *Process) setTotals() {
	latest := map[observe.Time]*observe.Account{} // by Start
	for _, r := range p.ranks {
		if r.record == nil || r.record.Account == nil {
			continue
		}
		a := r.record.Account
		if other := latest[a.Start]; other == nil || a.Total.Elapsed() > other.Total.Elapsed() {
			latest[a.Start] = a
		}
	}

	for _, start := range slices.Sorted(maps.Keys(latest)) {
		a := latest[start]
		recent := a.Recent
		if recent.Elapsed() == 0 {
			recent = a.Total
		}
		p.total = overlay(p.total, a.Total)
		p.recent = overlay(p.recent, recent)
	}

	if elapsed := p.total.Elapsed(); elapsed > 0 {
		p.Time = &Shares{
			Seconds:      elapsed.Seconds(),
			Computing:    ratio(p.total.Computing, elapsed),
			Transferring: ratio(p.total.Transferring, elapsed),
			Waiting:      ratio(p.total.Waiting(), elapsed),
		}
	}
}

// overlay combines two accounts of a process that end at the same time. Each has counted the calls of the
// other as computing.
func overlay(a, b observe.Totals) observe.Totals {
	sum := observe.Totals{Transferring: a.Transferring + b.Transferring, Waits: slices.Concat(a.Waits, b.Waits)}
	sum.LongestGap = max(a.LongestGap, b.LongestGap)
	sum.Computing = max(max(a.Elapsed(), b.Elapsed())-sum.Elapsed(), 0)
	return sum
}

func ratio(part, whole time.Duration) float64 { return float64(part) / float64(whole) }

// contention returns the factor by which the wait of p for CPUs can explain that it is late.
func (p *Process) contention() float64 {
	factor := 1.0
	for _, r := range p.ranks {
		factor = max(factor, r.contention())
	}
	return factor
}

// maxContention limits the result of contention, so that a severe fault is reported on any machine.
const maxContention = 4

// contention is like the method of Process.
func (r *Rank) contention() float64 {
	if r.record == nil {
		return 1
	}
	return min(1+max(r.record.CPUWait, 0), maxContention)
}
