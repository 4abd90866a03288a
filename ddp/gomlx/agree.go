package gomlx

import (
	"slices"

	"github.com/ringo-ccl/ringo/ddp"
)

// A note is what each rank tells the others in the exchange with which ddp begins a transaction. The
// comments describe that of a step. Other transactions use some of the fields in similar ways.
type note struct {
	joinedAt  int       // see ddp.Job.JoinedAt
	available int       // see batch.available
	data      uint64    // identifies the batch, if available > 0
	graph     uint64    // identifies the computation
	flag      bool      // the rank has new variables
	extra     [3]uint64 // the state of the random number generator
}

func (n note) encode() ddp.Note {
	var flag uint64
	if n.flag {
		flag = 1
	}
	return ddp.Note{uint64(n.joinedAt), uint64(n.available), n.data, n.graph, flag, n.extra[0], n.extra[1], n.extra[2]}
}

// notes holds the note of each rank.
type notes []note

func decodeNotes(encoded []ddp.Note) notes {
	list := make(notes, len(encoded))
	for rank, n := range encoded {
		list[rank] = note{
			joinedAt:  int(n[0]),
			available: int(n[1]),
			data:      n[2],
			graph:     n[3],
			flag:      n[4] != 0,
			extra:     [3]uint64(n[5:]),
		}
	}
	return list
}

func (list notes) anyFlag() bool {
	return slices.ContainsFunc(list, func(n note) bool { return n.flag })
}

func (list notes) available() []int {
	rows := make([]int, len(list))
	for rank, n := range list {
		rows[rank] = n.available
	}
	return rows
}

// senior returns the rank that has been in the job the longest, among those with rows if withRows is
// set. It returns -1 if there is none.
func (list notes) senior(withRows bool) int {
	best := -1
	for rank, n := range list {
		eligible := !withRows || n.available > 0
		if eligible && (best < 0 || n.joinedAt < list[best].joinedAt) {
			best = rank
		}
	}
	return best
}

// differ reports whether the data of some rank, or of some equally senior one, differs from that of the
// most senior rank.
func (list notes) differ(amongSeniors bool) bool {
	want := list[list.senior(false)]
	return slices.ContainsFunc(list, func(n note) bool {
		return n.data != want.data && (!amongSeniors || n.joinedAt == want.joinedAt)
	})
}

// outlier returns a rank that differs from the reference and because of which rank own must fail, or -1.
//
// A rank that joined later than the reference fails alone. Its note is then cleared, so that the others
// plan without it; their next collective will find it gone. If ranks of the same seniority differ, none
// of them is known to be right, and all fail.
func (list notes) outlier(own, reference int, differs func(note) bool) int {
	outlier := -1
	for rank, n := range list {
		switch {
		case !differs(n):
		case rank == own:
			return own
		case n.joinedAt > list[reference].joinedAt:
			list[rank].available = 0
			list[rank].flag = false
		case outlier < 0:
			outlier = rank
		}
	}
	return outlier
}

// compareData returns an error if this rank must fail because the ranks have different batches.
func (list notes) compareData(own int, x *batch) error {
	reference := list.senior(true)
	if reference < 0 {
		return nil
	}

	want := list[reference].data
	outlier := list.outlier(own, reference, func(n note) bool { return n.available > 0 && n.data != want })
	if outlier < 0 {
		return nil
	}
	return mismatchf("rank %d and rank %d %s", outlier, reference, x.advice)
}
