// Package diagnose explains why a job is slow, stuck or failed, given the flight records of its ranks.
// It implements "ringo status".
package diagnose

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A Report is the state of a job.
type Report struct {
	Groups []*Group `json:"groups"`
	// Samples describes the first few processes that the findings blame.
	Samples []Sample `json:"samples,omitempty"`
	// Records holds the input of the diagnosis, on one clock.
	Records []*observe.Record `json:"-"`
}

// Healthy reports whether there are no findings.
func (r *Report) Healthy() bool {
	return !slices.ContainsFunc(r.Groups, func(g *Group) bool { return len(g.Findings) > 0 })
}

// A Group is the state of one generation of a group.
type Group struct {
	Name       string    `json:"name"`
	Generation int       `json:"generation"` // 0 until all ranks have joined
	Transport  string    `json:"transport,omitempty"`
	Ranks      []Rank    `json:"ranks"`
	Findings   []Finding `json:"findings"` // most likely cause first
	// Waiting holds the processes that wait in Join without a rank, by launch rank. Dumps do not list them.
	Waiting []Process `json:"waiting,omitempty"`

	records []*observe.Record // of the ranks that have one
}

// A Process is waiting to be admitted to a group.
type Process struct {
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
	// LaunchRank is the rank with which the process called Join, if it is known and differs from Rank.
	LaunchRank *int `json:"launch_rank,omitempty"`
	// Operation is the running operation or, for an idle rank, the last one. Seconds is the time since
	// it started or ended, respectively, if known.
	Operation  string  `json:"operation,omitempty"`
	Seconds    float64 `json:"seconds,omitempty"`
	WaitingFor *int    `json:"waiting_for,omitempty"`

	// Both are nil for a rank without a record.
	record *observe.Record
	group  *Group
}

func (r *Rank) identify(host string, pid, launchRank int) {
	if r.Host, r.PID = host, pid; launchRank != r.Rank {
		r.LaunchRank = &launchRank
	}
}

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
	Cause Cause  `json:"cause"`
	Ranks []int  `json:"ranks"` // at fault; for a link, the sender and the receiver
	Text  string `json:"text"`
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
)

// FromRecords diagnoses saved records. It aligns their clocks.
func FromRecords(records []*observe.Record) *Report {
	var groups []*Group
	for _, records := range observe.ByGroup(records) {
		g := newGroup(records[0].Group.Size, NoDump)
		for _, r := range records {
			g.add(r)
		}
		groups = append(groups, g)
	}
	return newReport(groups)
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
	g.Name, g.Generation = l.Name, l.Generation
	for _, m := range l.Joining {
		g.addWaiting(m)
	}

	for rank, m := range l.Members {
		r := &g.Ranks[rank]
		switch r.identify(m.Host, m.PID, m.LaunchRank); {
		case l.Left[rank]:
			r.State = Left
		case l.Failed[rank]:
			r.State = Failed
		case l.Replies[rank] != nil:
			records, err := observe.Read(bytes.NewReader(l.Replies[rank]))
			if err != nil || len(records) != 1 || records[0].Group.Rank != rank || records[0].Group.Size != len(g.Ranks) {
				return nil, errors.Join(fmt.Errorf("malformed reply from rank %d; use the ringo command of the job's release", rank), err)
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
	g.Waiting = append(g.Waiting, Process{LaunchRank: m.LaunchRank, Host: m.Host, PID: m.PID, Spare: m.Standby})
	slices.SortFunc(g.Waiting, func(a, b Process) int { return a.LaunchRank - b.LaunchRank })
}

func newGroup(size int, state State) *Group {
	g := &Group{Ranks: make([]Rank, size), Findings: []Finding{}}
	for i := range g.Ranks {
		g.Ranks[i] = Rank{Rank: i, State: state}
	}
	return g
}

func (g *Group) add(r *observe.Record) {
	id := &r.Group
	g.Name, g.Generation, g.Transport, g.records = id.Name, id.Generation, id.Transport, append(g.records, r)
	rank := Rank{Rank: id.Rank, State: Idle, record: r, group: g}
	rank.identify(id.Host, id.PID, id.LaunchRank)
	if running := slices.Concat(r.Blocking(), r.Running); len(running) > 0 {
		rank.State, rank.Operation, rank.Seconds = Running, label(&running[0]), r.Blocked().Seconds()
	} else if n := len(r.Operations); n > 0 {
		last := &r.Operations[n-1]
		if rank.Operation = label(last); last.End != 0 {
			rank.Seconds = r.Time.Sub(last.End).Seconds()
		}
	}
	if r.Wait != nil {
		rank.WaitingFor = &r.Wait.Peer
	}
	g.Ranks[id.Rank] = rank
}

func newReport(groups []*Group) *Report {
	r := &Report{Groups: groups}
	for _, g := range groups {
		r.Records = append(r.Records, g.records...)
	}
	observe.Align(r.Records)
	findFaults(groups)
	for _, g := range groups {
		g.findSharedCPUs()
		g.findSlowLinks()
		g.findStragglers()
	}
	r.selectSamples()
	return r
}

func (g *Group) report(cause Cause, ranks []int, format string, args ...any) {
	g.Findings = append(g.Findings, Finding{cause, append([]int{}, ranks...), fmt.Sprintf(format, args...)})
}

func (g *Group) has(cause Cause) bool {
	return slices.ContainsFunc(g.Findings, func(f Finding) bool { return f.Cause == cause })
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

// maxListed limits the length of the lists in a finding.
const maxListed = 8

// name formats sorted ranks as in "ranks 0-2" or "rank 3 (node1)".
func (g *Group) name(ranks ...int) string {
	if len(ranks) != 1 {
		return "ranks " + ranklist.Format(ranks, maxListed)
	}
	switch r := &g.Ranks[ranks[0]]; {
	case r.LaunchRank != nil:
		return fmt.Sprintf("rank %d (%s, launch rank %d)", r.Rank, r.Host, *r.LaunchRank)
	case r.Host != "":
		return fmt.Sprintf("rank %d (%s)", r.Rank, r.Host)
	}
	return fmt.Sprint("rank ", ranks[0])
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

func formatDuration(d time.Duration) string {
	switch {
	case d < time.Millisecond:
		return fmt.Sprintf("%d µs", d.Microseconds())
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case d < 2*time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	}
	return fmt.Sprintf("%.0f min", d.Minutes())
}
