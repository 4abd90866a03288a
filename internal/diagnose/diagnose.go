// Package diagnose explains why a job is slow, stuck or failed, given the flight records of its ranks.
// It implements "ringo status" and serves the viewer. The library does not link it, and its API may change with the
// commands.
package diagnose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A Report is the state of a job.
type Report struct {
	Groups    []*Group   `json:"groups"`
	Processes []*Process `json:"processes"` // by launch rank
	// Findings lists each fault once: first what stops the job, and then what slows it down, by Saving.
	Findings []Finding `json:"findings"`
	// Samples describes the first few processes that the findings blame.
	Samples []Sample `json:"samples,omitempty"`
	// Ignored describes the saved records that the report leaves out, in sentences.
	Ignored []string `json:"ignored,omitempty"`
	// Records holds the input of the diagnosis, on one clock.
	Records []*observe.Record `json:"-"`
	// Unaligned holds the hosts whose records could not be put on the clock of the first record.
	Unaligned []string `json:"-"`
}

// Healthy reports whether there are no findings.
func (r *Report) Healthy() bool { return len(r.Findings) == 0 }

// A Group is the state of one generation of a group.
type Group struct {
	Name       string `json:"name"`
	Subgroup   bool   `json:"subgroup,omitempty"`
	Generation int    `json:"generation"` // 0 until all ranks have joined
	Transport  string `json:"transport,omitempty"`
	Ranks      []Rank `json:"ranks"`
	// Waiting holds the processes that wait in Join without a rank, by launch rank. Dumps do not list them.
	Waiting []Applicant `json:"waiting,omitempty"`

	records  []*observe.Record // of the ranks that have one
	findings []Finding
}

// An Applicant is a process that is waiting to be admitted to a group.
type Applicant struct {
	LaunchRank int    `json:"launch_rank"`
	Host       string `json:"host"`
	PID        int    `json:"pid"`
	// Spare reports that it waits for a member to fail. Otherwise it waits for a call of Grow.
	Spare bool `json:"spare"`
}

// A Rank is the state of one rank.
type Rank struct {
	Rank  int    `json:"rank"`
	Host  string `json:"host,omitempty"`
	PID   int    `json:"pid,omitempty"`
	State State  `json:"state"`
	// LaunchRank is the rank with which the process called Join.
	LaunchRank int `json:"launch_rank"`
	// Operation is the running operation or, for an idle rank, the last one. Seconds is the time since
	// it started or ended, respectively, if known.
	Operation  string  `json:"operation,omitempty"`
	Seconds    float64 `json:"seconds,omitempty"`
	WaitingFor *int    `json:"waiting_for,omitempty"`
	// Conns is the largest number of connections to a peer, or 0 if it is unknown or all ranks share memory.
	Conns int `json:"conns,omitempty"`

	record *observe.Record // may be nil
	group  *Group
}

func (r *Rank) identify(host string, pid, launchRank int) {
	r.Host = host
	r.PID = pid
	r.LaunchRank = launchRank
}

// waitsForPeer reports whether r.WaitingFor is another rank. Its own rank stands for the GPU.
func (r *Rank) waitsForPeer() bool { return r.WaitingFor != nil && *r.WaitingFor != r.Rank }

// State summarizes what a rank is doing.
type State string

// The states of a rank.
const (
	Running    State = "running"
	Idle       State = "idle" // outside this group's operations
	NoResponse State = "no response"
	NoDump     State = "no dump"
	Failed     State = "failed" // its lease has ended
	Left       State = "left"
	Joining    State = "joining"
	NotJoined  State = "not joined"
)

// A Finding is one fault.
type Finding struct {
	Cause Cause `json:"cause"`
	// Ranks holds the launch ranks at fault: for stragglers the worst first, and for a link the sender and
	// the receiver. It is empty if no process in particular is.
	Ranks []int `json:"ranks"`
	// Group is the name of the group in which the fault shows. It is empty if that is all of them.
	Group string `json:"group,omitempty"`
	// Saving is the share of the job's time that a fix would save at most, or 0 if that is not known.
	Saving float64 `json:"saving,omitempty"`
	Text   string  `json:"text"`
}

// Cause classifies a Finding.
type Cause string

// The causes.
const (
	Aborted     Cause = "aborted"
	Mismatch    Cause = "mismatch"
	Frozen      Cause = "frozen"
	Partition   Cause = "partition"
	Silent      Cause = "silent" // frozen or partitioned
	Deadlock    Cause = "deadlock"
	MissingCall Cause = "missing-call"
	Stalled     Cause = "stalled" // for no known reason
	SharedCPU   Cause = "shared-cpu"
	SlowLink    Cause = "slow-link"
	Straggler   Cause = "straggler"
	Imbalance   Cause = "imbalance" // the processes take turns being late
)

// FromRecords diagnoses the latest run among saved records. It aligns their clocks.
func FromRecords(records []*observe.Record) *Report {
	latest, others := splitRuns(observe.ByGroup(records))

	var groups []*Group
	for _, records := range latest {
		g := newGroup(records[0].Group.Size, NoDump)
		for rank := range g.Ranks {
			g.Ranks[rank].LaunchRank = records[0].Group.LaunchRankOf(rank)
		}
		for _, r := range records {
			g.add(r)
		}
		groups = append(groups, g)
	}

	r := newReport(groups)
	if len(others) > 0 {
		r.Ignored = []string{describeOtherRuns(others)}
	}
	return r
}

// Query diagnoses the running job that uses store. Ranks have timeout to respond.
func Query(ctx context.Context, store rendezvous.Store, timeout time.Duration) (*Report, error) {
	lineages, err := membership.Inspect(ctx, store, timeout)
	if err != nil {
		return nil, err
	}
	groups := make([]*Group, len(lineages))
	lineageOf := map[*Group]*membership.Lineage{}
	for i, l := range lineages {
		if groups[i], err = liveGroup(l); err != nil {
			return nil, err
		}
		lineageOf[groups[i]] = l
	}

	r := newReport(groups)
	r.fetchSamples(ctx, store, lineageOf, timeout)
	return r, nil
}

func liveGroup(l *membership.Lineage) (*Group, error) {
	if len(l.Members) == 0 {
		return joiningGroup(l), nil
	}

	g := newGroup(len(l.Members), NoResponse)
	g.Name = l.Name
	g.Generation = l.Generation
	for _, m := range l.Joining {
		g.addWaiting(m)
	}

	for rank, m := range l.Members {
		r := &g.Ranks[rank]
		r.identify(m.Host, m.PID, m.LaunchRank)

		switch {
		case l.Left[rank]:
			r.State = Left
		case l.Failed[rank]:
			r.State = Failed
		case l.Replies[rank] != nil:
			records, err := observe.Read(bytes.NewReader(l.Replies[rank]))
			if err != nil || len(records) != 1 || records[0].Group.Rank != rank || records[0].Group.Size != len(g.Ranks) {
				malformed := fmt.Errorf("malformed reply from rank %d; use the ringo command of the job's release", m.LaunchRank)
				return nil, errors.Join(malformed, err)
			}
			g.add(records[0])
		case l.Replaced:
			r.State = Left
		}
	}
	return g, nil
}

// joiningGroup describes a group whose first Join is incomplete. Spares have no rank in it.
func joiningGroup(l *membership.Lineage) *Group {
	size := 0
	for _, m := range l.Joining {
		size = max(size, m.WorldSize)
	}
	g := newGroup(size, NotJoined)
	g.Name = l.Name

	for _, m := range l.Joining {
		if m.Slot >= m.WorldSize {
			g.addWaiting(m)
			continue
		}
		g.Ranks[m.Slot].State = Joining
		g.Ranks[m.Slot].identify(m.Host, m.PID, m.LaunchRank)
	}
	return g
}

func (g *Group) addWaiting(m membership.Member) {
	g.Waiting = append(g.Waiting, Applicant{LaunchRank: m.LaunchRank, Host: m.Host, PID: m.PID, Spare: m.Standby})
	slices.SortFunc(g.Waiting, func(a, b Applicant) int { return a.LaunchRank - b.LaunchRank })
}

func newGroup(size int, state State) *Group {
	g := &Group{Ranks: make([]Rank, size)}
	for i := range g.Ranks {
		g.Ranks[i] = Rank{Rank: i, LaunchRank: i, State: state, group: g}
	}
	return g
}

func (g *Group) add(r *observe.Record) {
	id := &r.Group
	g.Name = id.Name
	g.Subgroup = id.Subgroup
	g.Generation = id.Generation
	g.Transport = id.Transport
	g.records = append(g.records, r)

	rank := &g.Ranks[id.Rank]
	rank.identify(id.Host, id.PID, id.LaunchRank)
	rank.record = r
	rank.State = Idle
	rank.Conns = r.Conns
	if r.Wait != nil {
		rank.WaitingFor = &r.Wait.Peer
	}

	if running := slices.Concat(r.Blocking(), r.Running); len(running) > 0 {
		rank.State = Running
		rank.Operation = label(&running[0])
		rank.Seconds = r.Blocked().Seconds()
	} else if n := len(r.Operations); n > 0 {
		last := &r.Operations[n-1]
		rank.Operation = label(last)
		if last.End != 0 {
			rank.Seconds = r.Time.Sub(last.End).Seconds()
		}
	}
}

func newReport(groups []*Group) *Report {
	r := &Report{Groups: groups, Findings: []Finding{}}
	for _, g := range groups {
		r.Records = append(r.Records, g.records...)
	}
	r.Unaligned = observe.Align(r.Records)
	r.Processes = newProcesses(groups)

	stalls := findFaults(groups)
	r.collectFindings()
	stalls.setBlockers(r.Processes, r.blamed())

	for _, g := range groups {
		g.findSharedCPUs()
		g.findSlowLinks()
	}
	r.collectFindings()
	r.findSlowProcesses()

	// The findings without an estimate stop the job or explain the others, and stay in front.
	urgency := func(f Finding) float64 { return cmp.Or(f.Saving, math.Inf(1)) }
	slices.SortStableFunc(r.Findings, func(a, b Finding) int { return cmp.Compare(urgency(b), urgency(a)) })

	r.selectSamples()
	return r
}

// blamed returns the launch ranks that the findings name, at most maxListed of each.
func (r *Report) blamed() (launchRanks []int) {
	for _, f := range r.Findings {
		launchRanks = append(launchRanks, f.Ranks[:min(len(f.Ranks), maxListed)]...)
	}
	return launchRanks
}

// collectFindings adds the findings of the groups to r, unless it has one with the same cause and ranks.
func (r *Report) collectFindings() {
	for _, g := range r.Groups {
		for _, f := range g.findings {
			isSame := func(other Finding) bool {
				return other.Cause == f.Cause && slices.Equal(other.Ranks, f.Ranks) && (len(f.Ranks) > 0 || other.Text == f.Text)
			}
			if !slices.ContainsFunc(r.Findings, isSame) {
				r.Findings = append(r.Findings, f)
			}
		}
	}
}

// report adds a finding about the given ranks of g, and returns it for further details.
func (g *Group) report(cause Cause, ranks []int, format string, args ...any) *Finding {
	g.findings = append(g.findings, Finding{
		Cause: cause,
		Ranks: g.launchRanks(ranks),
		Group: g.Name,
		Text:  fmt.Sprintf(format, args...),
	})
	return &g.findings[len(g.findings)-1]
}

// launchRanks translates ranks of g.
func (g *Group) launchRanks(ranks []int) []int {
	launchRanks := make([]int, len(ranks))
	for i, rank := range ranks {
		launchRanks[i] = g.Ranks[rank].LaunchRank
	}
	return launchRanks
}

func (g *Group) has(cause Cause) bool {
	return slices.ContainsFunc(g.findings, func(f Finding) bool { return f.Cause == cause })
}

// where returns the ranks that satisfy f.
func (g *Group) where(f func(*Rank) bool) (ranks []int) {
	for i := range g.Ranks {
		if f(&g.Ranks[i]) {
			ranks = append(ranks, i)
		}
	}
	return ranks
}

// label names o. A receive or probe that has matched no message has at best an estimate of its number.
func label(o *observe.Operation) string {
	switch {
	case o.Withdrawn:
		return "withdrawn " + o.Name
	case o.Background:
		return "background " + o.Name
	case o.Control && o.Seq == 0:
		return o.Name
	case o.Peer == observe.AnyPeer:
		return o.Name + " from any rank"
	default:
		return fmt.Sprintf("%s #%d", o.Name, o.Seq)
	}
}
