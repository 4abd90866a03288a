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
	epoch        []int32   // by rank: number of signals so far
	clock        [][]int32 // by rank: number of signals observed from each rank
	signalClocks [][][]int32
	writes       []access   // by rank and chunk: the latest write
	reads        [][]access // by rank and chunk: the reads since the latest write
}

// An access records a step and the epoch in which it ran.
type access struct {
	step  int32 // -1 if there was no access
	epoch int32
}

func newRaceDetector(mg *messageGraph) *raceDetector {
	p := mg.plan
	r := &raceDetector{
		messageGraph: mg, epoch: make([]int32, p.Ranks), clock: make([][]int32, p.Ranks),
		signalClocks: make([][][]int32, p.Ranks),
		writes:       slices.Repeat([]access{{step: -1}}, p.Ranks*p.Chunks),
		reads:        make([][]access, p.Ranks*p.Chunks),
	}
	for i := range r.clock {
		r.clock[i] = make([]int32, p.Ranks)
	}
	return r
}

// step records step g. Its predecessors must already be recorded.
func (r *raceDetector) step(g int32) error {
	rank, s := int(r.rank[g]), r.messageGraph.step(g)
	switch s.Op {
	case schedule.Signal:
		r.epoch[rank]++
		r.clock[rank][rank] = r.epoch[rank]
		r.signalClocks[rank] = append(r.signalClocks[rank], slices.Clone(r.clock[rank]))
		return nil
	case schedule.Await:
		for q, n := range r.signalClocks[s.Peer][s.Lo] {
			r.clock[rank][q] = max(r.clock[rank][q], n)
		}
		return nil
	}
	reads, writes := touches(s, rank)
	for c := s.Lo; c < s.Hi; c++ {
		var err error
		switch {
		case s.Op == schedule.Put:
			if err = r.access(g, rank, c, false); err == nil {
				err = r.access(g, s.Peer, c, true)
			}
		case s.Op == schedule.Copy:
			if err = r.access(g, s.Peer, c, false); err == nil {
				err = r.access(g, rank, c, true)
			}
		case (s.Op == schedule.Load || s.Op == schedule.Fold) && s.Peer != rank:
			err = r.access(g, s.Peer, c, false)
		case reads || writes:
			err = r.access(g, rank, c, writes)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// access records that step g reads or writes a chunk of owner's memory, and fails on a race.
func (r *raceDetector) access(g int32, owner, chunk int, write bool) error {
	i := owner*r.plan.Chunks + chunk
	if rank := int(r.rank[g]); rank != owner && r.clock[rank][owner] == 0 {
		return r.errorf(g, "chunk %d of rank %d is accessed before its owner's first signal", chunk, owner)
	}
	if err := r.inOrder(g, r.writes[i], owner, chunk); err != nil {
		return err
	}
	now := access{g, r.epoch[r.rank[g]]}
	if !write {
		r.reads[i] = append(r.reads[i], now)
		return nil
	}
	for _, before := range r.reads[i] {
		if err := r.inOrder(g, before, owner, chunk); err != nil {
			return err
		}
	}
	r.writes[i], r.reads[i] = now, r.reads[i][:0]
	return nil
}

// inOrder fails unless the earlier access happens before step g or belongs to the same rank.
func (r *raceDetector) inOrder(g int32, before access, owner, chunk int) error {
	if before.step < 0 || r.rank[before.step] == r.rank[g] {
		return nil
	}
	if r.clock[r.rank[g]][r.rank[before.step]] > before.epoch {
		return nil
	}
	return r.errorf(g, "data race on chunk %d of rank %d with %s: no signal orders the accesses",
		chunk, owner, r.describe(before.step))
}

// end fails if a rank can finish, and reuse its memory, while a peer is still accessing it.
func (r *raceDetector) end() error {
	for i, write := range r.writes {
		owner := int32(i / r.plan.Chunks)
		for _, a := range append(r.reads[i], write) {
			if a.step < 0 || r.rank[a.step] == owner || r.clock[owner][r.rank[a.step]] > a.epoch {
				continue
			}
			return fmt.Errorf("schedule: rank %d finishes without waiting for %s, which accesses its chunk %d",
				owner, r.describe(a.step), i%r.plan.Chunks)
		}
	}
	return nil
}
