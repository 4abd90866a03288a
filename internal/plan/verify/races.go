package verify

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A raceDetector finds conflicting shared-memory accesses that no signal orders, using vector
// clocks (Fidge and Mattern, 1988). The pairing of signals and waits is fixed, so any one valid
// execution order reveals a race if there is one.
//
// Epoch k of a rank consists of its steps between signals k-1 and k. An access in epoch k of rank q
// happens before a step of rank r if r has waited for signal k of q, directly or transitively. The
// detector is conservative: it ignores the additional ordering that messages provide.
type raceDetector struct {
	*messageGraph
	epoch        []int32     // by rank: number of signals so far
	clock        [][]int32   // by rank: number of signals observed from each rank
	signalClocks [][][]int32 // by rank and signal number: the rank's clock when it signaled
	writes       []access    // by rank and chunk: the latest write
	reads        [][]access  // by rank and chunk: the reads since the latest write
}

// An access records a step and the epoch in which it ran.
type access struct {
	step  int32 // none if there was no access
	epoch int32
}

func newRaceDetector(mg *messageGraph) *raceDetector {
	p := mg.plan
	r := &raceDetector{
		messageGraph: mg,
		epoch:        make([]int32, p.Ranks),
		clock:        make([][]int32, p.Ranks),
		signalClocks: make([][][]int32, p.Ranks),
		writes:       slices.Repeat([]access{{step: none}}, p.Ranks*p.Chunks),
		reads:        make([][]access, p.Ranks*p.Chunks),
	}
	for i := range r.clock {
		r.clock[i] = make([]int32, p.Ranks)
	}
	return r
}

// record records step g and fails if it races with an earlier one. Its predecessors must already be
// recorded.
func (r *raceDetector) record(g int32) error {
	rank := r.rank[g]
	s := r.step(g)

	switch s.Op {
	case schedule.Signal:
		r.epoch[rank]++
		r.clock[rank][rank] = r.epoch[rank]
		r.signalClocks[rank] = append(r.signalClocks[rank], slices.Clone(r.clock[rank]))
	case schedule.Await:
		// The rank now observes all that the peer had observed when it signaled.
		for q, signals := range r.signalClocks[s.Peer][s.Lo] {
			r.clock[rank][q] = max(r.clock[rank][q], signals)
		}
	default:
		for c := s.Lo; c < s.Hi; c++ {
			if err := r.recordChunk(g, c); err != nil {
				return err
			}
		}
	}
	return nil
}

// recordChunk records the accesses of step g to chunk c, in its own rank's memory and in its peer's.
func (r *raceDetector) recordChunk(g int32, c int) error {
	rank := int(r.rank[g])
	s := r.step(g)
	reads, writes := touches(s, rank)

	switch {
	case s.Op == schedule.Put:
		return r.copy(g, rank, s.Peer, c)
	case s.Op == schedule.Copy:
		return r.copy(g, s.Peer, rank, c)
	case loadsFromPeer(s, rank):
		return r.read(g, s.Peer, c)
	case writes:
		return r.write(g, rank, c)
	case reads:
		return r.read(g, rank, c)
	}
	return nil
}

// copy records that step g copies a chunk from one rank's memory to another's.
func (r *raceDetector) copy(g int32, from, to, chunk int) error {
	if err := r.read(g, from, chunk); err != nil {
		return err
	}
	return r.write(g, to, chunk)
}

// read records that step g reads a chunk of owner's memory.
func (r *raceDetector) read(g int32, owner, chunk int) error {
	if err := r.checkAccess(g, owner, chunk); err != nil {
		return err
	}
	cell := r.cell(owner, chunk)
	r.reads[cell] = append(r.reads[cell], r.accessBy(g))
	return nil
}

// write records that step g writes a chunk of owner's memory.
func (r *raceDetector) write(g int32, owner, chunk int) error {
	if err := r.checkAccess(g, owner, chunk); err != nil {
		return err
	}
	cell := r.cell(owner, chunk)
	for _, read := range r.reads[cell] {
		if err := r.checkOrder(read, g, owner, chunk); err != nil {
			return err
		}
	}

	r.writes[cell] = r.accessBy(g)
	r.reads[cell] = r.reads[cell][:0]
	return nil
}

// cell returns the index of a chunk of owner in writes and reads.
func (r *raceDetector) cell(owner, chunk int) int { return owner*r.plan.Chunks + chunk }

// accessBy returns the access that step g is making now.
func (r *raceDetector) accessBy(g int32) access { return access{step: g, epoch: r.epoch[r.rank[g]]} }

// checkAccess checks what reads and writes both require: step g must follow the owner's entry into
// the collective and the latest write to the chunk.
func (r *raceDetector) checkAccess(g int32, owner, chunk int) error {
	if rank := int(r.rank[g]); rank != owner && r.clock[rank][owner] == 0 {
		return r.errorf(g, "chunk %d of rank %d is accessed before its owner's first signal", chunk, owner)
	}
	return r.checkOrder(r.writes[r.cell(owner, chunk)], g, owner, chunk)
}

// checkOrder fails unless the earlier access happens before step g.
func (r *raceDetector) checkOrder(earlier access, g int32, owner, chunk int) error {
	if r.happensBefore(earlier, int(r.rank[g])) {
		return nil
	}
	return r.errorf(g, "data race on chunk %d of rank %d with %s: no signal orders the accesses",
		chunk, owner, r.describe(earlier.step))
}

// happensBefore reports whether a is known to be complete when rank takes its next step.
func (r *raceDetector) happensBefore(a access, rank int) bool {
	if a.step == none {
		return true
	}
	accessor := int(r.rank[a.step])
	return accessor == rank || r.clock[rank][accessor] > a.epoch
}

// end fails if a rank can finish, and reuse its memory, while a peer is still accessing it.
func (r *raceDetector) end() error {
	for cell, write := range r.writes {
		owner, chunk := cell/r.plan.Chunks, cell%r.plan.Chunks
		for _, a := range append(r.reads[cell], write) {
			if !r.happensBefore(a, owner) {
				return fmt.Errorf("schedule: rank %d finishes without waiting for %s, which accesses its chunk %d",
					owner, r.describe(a.step), chunk)
			}
		}
	}
	return nil
}
