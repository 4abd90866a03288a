package placement

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/observe"
)

// Each process counts only its own calls. This file combines the counts of a group's members into one
// description of the group.

// A measuredGroup holds what the members of a group have counted.
type measuredGroup struct {
	name        string
	launchRanks []int
	members     []member
}

// A member is one process's view of a group.
type member struct {
	*observe.Traffic
	period, seconds float64 // copied from its process
}

// collectGroups returns the groups of processes, ordered by name and members.
func collectGroups(processes []*process) ([]*measuredGroup, error) {
	const maxMembers = 1 << 22 // of all groups; bounds the memory that a malformed record can demand

	byKey := map[string]*measuredGroup{}
	members := 0
	for _, p := range processes {
		for i := range p.traffic {
			t := &p.traffic[i]
			key := fmt.Sprint(t.Group, " ", t.Size, t.LaunchRanks)
			if byKey[key] == nil {
				members += t.Size
				if members > maxMembers {
					return nil, fmt.Errorf("placement: the groups of the records have more than %d members in total", maxMembers)
				}
				byKey[key] = &measuredGroup{name: phaseName(t.Group), launchRanks: launchRanks(t)}
			}
			byKey[key].members = append(byKey[key].members, member{Traffic: t, period: p.period, seconds: p.seconds})
		}
	}

	return slices.SortedFunc(maps.Values(byKey), func(a, b *measuredGroup) int {
		return cmp.Or(strings.Compare(a.name, b.name), slices.Compare(a.launchRanks, b.launchRanks))
	}), nil
}

// phaseName returns the name that a group gets in a job description. The subgroups that one call of Split
// creates have default names such as "world/2.0" and "world/2.1". They run at the same time, which a
// description expresses by equal names, so both become "world/2".
func phaseName(group string) string {
	parts := strings.Split(group, "/")
	for i := 1; i < len(parts); i++ { // the first part names the root, and each further one a Split
		call, color, _ := strings.Cut(parts[i], ".")
		onlyDigits := strings.Trim(call+color, "0123456789") == ""
		if color != "" && onlyDigits {
			parts[i] = call
		}
	}
	return strings.Join(parts, "/")
}

func launchRanks(t *observe.Traffic) []int {
	if len(t.LaunchRanks) > 0 {
		return t.LaunchRanks
	}
	return sequence(t.Size)
}

// numberRanks numbers the processes for the job description, and returns the number of each by launch rank.
// If all processes belong to one mesh, it also returns the mesh, and the numbers are their positions in it.
// Otherwise the mesh is nil, and the numbers count from 0 in the order of the launch ranks.
func numberRanks(groups []*measuredGroup, processes []*process) (Mesh, map[int]int) {
	inJob := map[int]bool{} // by launch rank
	for _, g := range groups {
		for _, launchRank := range g.launchRanks {
			inJob[launchRank] = true
		}
	}

	// The groups above miss a rank that has no regular traffic, or whose groups have no member with a record.
	// Such a rank still needs a slot.
	for _, launchRank := range allRanks(processes) {
		inJob[launchRank] = true
	}

	mesh, positions := measureMesh(processes)
	coversJob := mesh != nil
	for launchRank := range inJob {
		_, inMesh := positions[launchRank]
		coversJob = coversJob && inMesh
	}
	if coversJob {
		return mesh, positions
	}

	rankOf := map[int]int{}
	for rank, launchRank := range slices.Sorted(maps.Keys(inJob)) { // closes the gaps that failures have left
		rankOf[launchRank] = rank
	}
	return nil, rankOf
}

// allRanks returns the launch ranks of the largest group that any of processes belongs to, even if that group
// has no traffic. It returns nil if the members of any group have changed during the run, because an unused
// group may then still list ranks that have failed.
func allRanks(processes []*process) []int {
	largest := &observe.Traffic{}
	for _, p := range processes {
		seen := map[string]bool{}
		for i := range p.account.Traffic {
			t := &p.account.Traffic[i]
			if seen[t.Group] { // an account has one entry for each set of members that a group has had
				return nil
			}
			seen[t.Group] = true

			if t.Size > largest.Size {
				largest = t
			}
		}
	}
	return launchRanks(largest)
}

// measureMesh returns the mesh that processes have created last, and the position of each launch rank in it.
// It returns nil if a process has no mesh, or if their meshes do not fit together.
func measureMesh(processes []*process) (mesh Mesh, positions map[int]int) {
	positions = map[int]int{}
	for _, p := range processes {
		own, groups := p.mesh()
		if own == nil || (mesh != nil && !slices.Equal(own, mesh)) {
			return nil, nil
		}
		mesh = own

		// The rank of p in group i is its coordinate in dimension i.
		position := 0
		for i, t := range groups {
			position += t.Rank * mesh.stride(i)
		}

		// The other members of that group differ from p only in that coordinate. This also places the
		// processes without a record.
		for i, t := range groups {
			for coordinate, launchRank := range launchRanks(t) {
				positions[launchRank] = position + (coordinate-t.Rank)*mesh.stride(i)
			}
		}
	}

	ranks := len(positions)
	_, sizeErr := mesh.Resolve(ranks)
	fillsEachPositionOnce := slices.Equal(slices.Sorted(maps.Values(positions)), sequence(ranks))
	if sizeErr != nil || !fillsEachPositionOnce {
		return nil, nil
	}
	return mesh, positions
}

// mesh returns the latest mesh of p, or nil, and its group in each dimension.
func (p *process) mesh() (mesh Mesh, groups []*observe.Traffic) {
	byIndex := map[int]*observe.Traffic{}
	count := 0
	for i := range p.account.Traffic {
		if t := &p.account.Traffic[i]; t.Dimension != nil {
			byIndex[t.Dimension.Index] = t
			count = t.Dimension.Count
		}
	}

	for i := range count {
		t := byIndex[i]
		if t == nil {
			return nil, nil
		}
		mesh = append(mesh, Dimension{Name: t.Group, Size: t.Size, Pattern: Pattern(t.Dimension.Pattern), Bytes: t.Dimension.Bytes})
		groups = append(groups, t)
	}
	return mesh, groups
}

// describe returns the description of g, and the measured seconds of one call of each operation.
func (g *measuredGroup) describe(step float64, rankOf map[int]int) (Group, []float64) {
	described := Group{Name: g.name}
	for _, launchRank := range g.launchRanks {
		described.Ranks = append(described.Ranks, rankOf[launchRank])
	}
	if len(described.Ranks) < 2 {
		return described, nil
	}
	described.Overlap, described.WindowS = g.overlap(step)

	var seconds []float64
	for _, o := range slices.Concat(g.collectives(step), g.messages(step)) {
		described.Operations = append(described.Operations, o.Operation)
		seconds = append(seconds, o.seconds)
	}

	// A group without Ranks has all ranks of the job, in order. Only messages depend on that order.
	hasAllRanks := len(described.Ranks) == len(rankOf)
	needsOwnOrder := described.hasMessages() && !slices.IsSorted(described.Ranks)
	if hasAllRanks && !needsOwnOrder {
		described.Ranks = nil
	}
	return described, seconds
}

// overlap returns Group.Overlap and Group.WindowS, as the means of the members.
func (g *measuredGroup) overlap(step float64) (overlap, window float64) {
	var overlapped, bytes float64
	for _, m := range g.members {
		overlapped += float64(m.Overlapped)
		windowPerStep := m.Window.Seconds() / m.seconds * step
		window += windowPerStep / float64(len(g.members))

		// Overlapped covers only collectives and concurrent receives, so the total must do the same.
		for _, t := range m.Tallies {
			isConcurrentReceive := t.Name == observe.Recv && t.Concurrent
			if !isMessage(&t) || isConcurrentReceive {
				bytes += float64(t.Bytes)
			}
		}
	}

	if overlapped == 0 || bytes == 0 || window == 0 {
		return 0, 0
	}
	return round4(min(overlapped/bytes, 1)), round4(window)
}

// A measuredOperation is an Operation with the time of one call in the measured run.
type measuredOperation struct {
	Operation
	seconds float64
}

// callsPerStep returns how many calls of t the member makes per step. Dividing the totals is slightly
// inexact, because the record may have been taken in the middle of a step, and the totals include calls
// outside the main loop. A result that is close to a whole number is therefore rounded to it.
func (m member) callsPerStep(t *observe.Tally, step float64) float64 {
	const (
		minError   = 0.02 // relative, for a very long run
		maxError   = 0.2  // relative, for a run of few steps
		straySteps = 3    // the calls of so many steps may be missing or extra
	)

	steps := m.seconds / step
	calls := float64(t.Calls) / steps
	whole := math.Round(calls)
	tolerance := whole * min(minError+straySteps/steps, maxError)
	if whole > 0 && math.Abs(calls-whole) <= tolerance {
		return whole
	}
	return round4(calls)
}

func isMessage(t *observe.Tally) bool { return t.Name == observe.Send || t.Name == observe.Recv }

func bytesPerCall(t *observe.Tally) float64 {
	return math.Round(float64(t.Steady.Bytes) / float64(t.Steady.Calls))
}

func secondsPerCall(t *observe.Tally) float64 {
	return t.Steady.Running.Seconds() / float64(t.Steady.Calls)
}

// collectives returns the collectives of g, ordered by name and size.
func (g *measuredGroup) collectives(step float64) (operations []measuredOperation) {
	type key struct {
		name  string
		class int
	}

	// All members make the same calls, but their measured periods can differ, because a pause may fall into the
	// steady interval of only some of them. Take the number of calls from the member whose period is closest to
	// the job's step.
	members := slices.SortedStableFunc(slices.Values(g.members), func(a, b member) int {
		return cmp.Compare(math.Abs(a.period-step), math.Abs(b.period-step))
	})

	byKey := map[key]measuredOperation{}
	for _, m := range members {
		for i := range m.Tallies {
			t := &m.Tallies[i]
			if isMessage(t) {
				continue
			}

			k := key{t.Name, t.Class}
			o, known := byKey[k]
			if !known {
				o.Operation = Operation{Name: t.Name, Calls: m.callsPerStep(t, step), Bytes: bytesPerCall(t)}
				o.seconds = secondsPerCall(t)
			}
			o.seconds = min(o.seconds, secondsPerCall(t)) // the member that arrives last does not wait for the others
			byKey[k] = o
		}
	}

	// A barrier has no size. An AllToAllV is described by its individual messages instead of a size.
	for _, o := range byKey {
		switch o.Name {
		case opBarrier:
			o.Bytes = 0
		case opAllToAllV:
			o.Bytes = 0
			o.Messages = g.allToAllVBlocks()
			if len(o.Messages) == 0 {
				continue
			}
		}
		operations = append(operations, o)
	}
	slices.SortFunc(operations, func(a, b measuredOperation) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), cmp.Compare(a.Bytes, b.Bytes))
	})
	return operations
}

// allToAllVBlocks returns the mean blocks of the AllToAllV of g.
func (g *measuredGroup) allToAllVBlocks() (blocks []Message) {
	bytes := map[[2]int]int64{} // by sender and receiver
	for _, m := range g.members {
		for _, t := range m.Tallies {
			for peer, sent := range t.Sent {
				bytes[[2]int{m.Rank, peer}] = sent / t.Calls
			}
			for peer, received := range t.Received {
				bytes[[2]int{peer, m.Rank}] = received / t.Calls
			}
		}
	}

	for pair, n := range bytes {
		if pair[0] != pair[1] && n > 0 {
			blocks = append(blocks, Message{From: pair[0], To: pair[1], Bytes: float64(n)})
		}
	}
	slices.SortFunc(blocks, func(a, b Message) int { return cmp.Or(a.From-b.From, a.To-b.To) })
	return blocks
}

// A flow is a message that one member sends to another again and again. sent and received are the tallies of
// its two sides. One of them is nil if that side has no record of the message.
type flow struct {
	from, to, class int
	sent, received  *observe.Tally
	calls           float64 // per step
}

// tally returns the receiver's tally, or the sender's if there is none. The receiver's times are more useful,
// because only the receiver sees when the data has arrived.
func (f *flow) tally() *observe.Tally { return cmp.Or(f.received, f.sent) }

// blocksSender reports whether the sender of f waits while the message travels. It does not wait if it only
// starts the send, or if the message fits in a buffer, such as that of a socket.
func (f *flow) blocksSender() bool {
	sender := cmp.Or(f.sent, f.received) // without a record of the sender, assume that both sides are alike
	if sender.Concurrent || sender.Eager {
		return false
	}

	// A send that takes less than half as long as the receive has only filled a buffer.
	return secondsPerCall(sender) >= secondsPerCall(f.tally())/2
}

// isConcurrent reports whether f travels together with other messages, or while both sides do something else.
func (f *flow) isConcurrent() bool { return f.tally().Concurrent && !f.blocksSender() }

// blocks returns the Operation.Blocks of f, which is not concurrent.
func (f *flow) blocks() string {
	switch {
	case f.tally().Eager:
		return blocksNone
	case f.tally().Concurrent:
		return blocksSender
	case !f.blocksSender():
		return blocksReceiver
	}
	return blocksBoth
}

// flows returns the messages between the members of g, ordered by sender, receiver and size.
func (g *measuredGroup) flows(step float64) []*flow {
	byKey := map[[3]int]*flow{}
	for _, m := range g.members {
		for i := range m.Tallies {
			t := &m.Tallies[i]
			if !isMessage(t) || t.Peer == m.Rank {
				continue
			}

			isSend := t.Name == observe.Send
			from, to := t.Peer, m.Rank
			if isSend {
				from, to = to, from
			}
			key := [3]int{from, to, t.Class}
			if byKey[key] == nil {
				byKey[key] = &flow{from: from, to: to, class: t.Class, calls: m.callsPerStep(t, step)}
			}

			if isSend {
				byKey[key].sent = t
			} else {
				byKey[key].received = t
			}
		}
	}

	return slices.SortedFunc(maps.Values(byKey), func(a, b *flow) int { return cmp.Or(a.from-b.from, a.to-b.to, a.class-b.class) })
}

// messages returns a send for each flow, except that the concurrent ones form one batch.
func (g *measuredGroup) messages(step float64) (operations []measuredOperation) {
	var concurrent []*flow
	batch := measuredOperation{Operation: Operation{Name: opBatch}}
	for _, f := range g.flows(step) {
		t := f.tally()
		if f.isConcurrent() {
			concurrent = append(concurrent, f)
			batch.Calls = max(batch.Calls, f.calls)
			continue
		}

		message := Message{From: f.from, To: f.to, Bytes: bytesPerCall(t)}
		send := Operation{Name: opSend, Calls: f.calls, Messages: []Message{message}, Blocks: f.blocks()}
		operations = append(operations, measuredOperation{Operation: send, seconds: secondsPerCall(t)})
	}

	// The batch gets as many calls as its most frequent flow. A rarer flow is spread evenly over those calls:
	// one that runs half as often contributes half of its bytes to each call.
	for _, f := range concurrent {
		share := f.calls / batch.Calls
		bytes := math.Round(share * bytesPerCall(f.tally()))
		batch.Messages = append(batch.Messages, Message{From: f.from, To: f.to, Bytes: bytes})
		batch.seconds = max(batch.seconds, share*secondsPerCall(f.tally()))
	}
	if len(concurrent) > 0 {
		operations = append(operations, batch)
	}
	return operations
}
