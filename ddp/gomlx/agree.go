package gomlx

import (
	"context"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/partition"
	"github.com/ringo-ccl/ringo/mem"
)

// A purpose identifies a kind of transaction, so that ranks whose programs differ get a clear error.
type purpose uint8

const (
	forTraining purpose = iota
	forEvaluation
	forConcat
	forSaving
	forOutput
	forResuming
)

var purposeNames = map[purpose]string{
	forTraining:   "running a training step",
	forEvaluation: "running a step of ShardEval",
	forConcat:     "reading a batch of Concat",
	forResuming:   "resuming",
	forOutput:     "running a hook of OnRankZero",
	forSaving:     "ending a run or saving",
}

// A round is one attempt at a transaction. Each rank starts it by sending a note of type N to all others, which
// describes what the rank is about to do. If a rank fails, the survivors start another round.
type round[N any] struct {
	adapter.Round
	ctx   context.Context
	notes []N // by rank
}

// transact runs f as a transaction, as [adapter.Control.Exchange] does. Before it calls f, it checks that all ranks
// have passed the same purpose and have the same declared values.
//
// own is this rank's note. It must contain no pointers, and all calls with the same purpose must use the same
// type N. In the adapter.Note that is sent, the first word holds the purpose and the checksum of the declared
// values, and the other words hold the bytes of own.
func transact[N any](b *Backend, p purpose, own N, f func(round[N]) error) error {
	encoded := adapter.Note{uint64(b.calls.checksum)<<32 | uint64(p)}
	payload := mem.Of([]N{own}).Bytes()
	if n := copy(mem.Of(encoded[1:]).Bytes(), payload); n < len(payload) {
		return invalidf("the note for %s has %d bytes, want at most %d", purposeNames[p], len(payload), n)
	}

	return b.control.Exchange(b.ctx, encoded, func(r adapter.Round) error {
		if err := requireSamePurpose(r); err != nil {
			return err
		}
		if err := requireSameValues(r); err != nil {
			return err
		}
		return f(round[N]{Round: r, ctx: b.ctx, notes: decodeNotes[N](r)})
	})
}

func requireSamePurpose(r adapter.Round) error {
	purposeOf := func(rank int) purpose { return purpose(r.Note(rank)[0]) }

	senior := r.Senior()
	differs := func(rank int) bool { return purposeOf(rank) != purposeOf(senior) }
	return r.Require(senior, differs, func(rank int) error {
		return mismatchf("rank %d is %s, but rank %d is %s; give all ranks the same data, decide by loop.LoopStep in "+
			"hooks, run those that stop early on all ranks, and pass every value that decides what comes next to Backend.Resume",
			r.LaunchRank(rank), purposeNames[purposeOf(rank)], r.LaunchRank(senior), purposeNames[purposeOf(senior)])
	})
}

func requireSameValues(r adapter.Round) error {
	checksumOf := func(rank int) uint64 { return r.Note(rank)[0] >> 32 }

	senior := r.Senior()
	differs := func(rank int) bool { return checksumOf(rank) != checksumOf(senior) }
	return r.Require(senior, differs, func(rank int) error {
		return mismatchf("rank %d and rank %d have different declared values; change them alike on all ranks, not by the "+
			"rank or the clock, and pass all that they depend on to Backend.Resume", r.LaunchRank(rank), r.LaunchRank(senior))
	})
}

// decodeNotes returns the notes of all ranks, which must have the same purpose.
func decodeNotes[N any](r adapter.Round) []N {
	notes := make([]N, r.Group().Size())
	for rank := range notes {
		encoded := r.Note(rank)
		copy(mem.Of(notes[rank:rank+1]).Bytes(), mem.Of(encoded[1:]).Bytes())
	}
	return notes
}

// own returns the note of this rank.
func (r round[N]) own() N { return r.notes[r.Group().Rank()] }

func (r round[N]) anyNote(f func(N) bool) bool { return slices.ContainsFunc(r.notes, f) }

// broadcast returns the data of root.
func (r round[N]) broadcast(data []byte, root int) ([]byte, error) {
	return allreduce.BroadcastBytes(r.ctx, r.Group(), data, root)
}

// A batchNote describes the rows that a rank can contribute to a batch.
type batchNote struct {
	available int    // see batch.available
	checksum  uint32 // of the batch, if available > 0
}

// A batchNoter is a batchNote, or a note that embeds one.
type batchNoter interface{ batch() batchNote }

func (n batchNote) batch() batchNote { return n }

// requireSameBatch checks that all ranks that have rows have the same checksum for the batch x.
// [adapter.Round.Require] decides which ranks get the error.
func requireSameBatch[N batchNoter](r round[N], x *batch) error {
	reference := seniorWithRows(r)
	if reference < 0 {
		return nil
	}

	want := r.notes[reference].batch().checksum
	differs := func(rank int) bool {
		n := r.notes[rank].batch()
		return n.available > 0 && n.checksum != want
	}
	return r.Require(reference, differs, func(rank int) error {
		return mismatchf("rank %d and rank %d %s", r.LaunchRank(rank), r.LaunchRank(reference), x.advice)
	})
}

// seniorWithRows returns the most senior rank that has rows, or -1. The most senior rank is the one that has
// had the job's state for the longest time.
func seniorWithRows[N batchNoter](r round[N]) int {
	return r.SeniorAmong(func(rank int) bool { return r.notes[rank].batch().available > 0 })
}

// ownPart returns this rank's part of x.
func ownPart[N batchNoter](r round[N], x *batch) partition.Part {
	available := make([]int, len(r.notes))
	for rank, n := range r.notes {
		available[rank] = n.batch().available
	}
	return x.partOf(r.Group().Rank(), available)
}
