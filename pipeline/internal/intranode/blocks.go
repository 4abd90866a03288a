package intranode

import "encoding/binary"

// A blockTable is the part of a header that describes the source of an AllToAllV, whose layout the peers do
// not know. It consists of 64-bit words:
//
//	| length of the source | start, end of the block for local rank 0 | start, end for local rank 1 | ...
type blockTable []byte

func (t blockTable) word(k int) int { return int(binary.LittleEndian.Uint64(t[wordSize*k:])) }

func (t blockTable) sourceLen() int { return t.word(0) }

// block returns the byte range that goes to local rank i.
func (t blockTable) block(i int) (start, end int) { return t.word(1 + 2*i), t.word(2 + 2*i) }

// hasBlockTable reports whether the headers of f have block tables.
func (f *Flow) hasBlockTable() bool { return f.job.Layout.IsAllToAllV() }

// blockTableSize returns the size in bytes of a table for so many local ranks.
func blockTableSize(ranks int) int { return wordSize * (1 + 2*ranks) }

// appendBlockTable appends this rank's table, if the flow has any.
func (f *Flow) appendBlockTable(b []byte) []byte {
	if !f.hasBlockTable() {
		return b
	}

	j := f.job
	b = appendWords(b, uint64(j.SourceLen))
	for _, rank := range f.n.Ranks {
		b = appendWords(b, uint64(j.Layout.Offset(rank)), uint64(j.Layout.BlockEnds[rank]))
	}
	return b
}

// checkBlockTables verifies that each local peer sends as many bytes as this rank expects. Between hosts,
// the fingerprints do that.
func (f *Flow) checkBlockTables() error {
	if !f.hasBlockTable() {
		return nil
	}

	n := f.n
	layout := &f.job.Layout
	for i, rank := range n.Ranks {
		start, end := f.headers[i].blocks.block(n.localRank)
		if want := layout.Len(rank*layout.Ranks + n.Rank); end-start != want {
			return n.lengthMismatch(f.call, rank, end-start, want)
		}
	}
	return nil
}

// lengths returns the sizes in bytes of the buffers of a local rank that peers may need.
func (f *Flow) lengths(rank int) (source, result int) {
	if f.hasBlockTable() {
		return f.headerOf(rank).blocks.sourceLen(), 0
	}
	layout := &f.job.Layout
	return layout.SourceLen(rank), layout.ResultLen(rank)
}

// SourceOffset returns the offset of chunk in the source of a local rank, and whether the source
// contains it. In an AllToAllV, the chunk must be addressed to a local rank.
func (f *Flow) SourceOffset(rank, chunk int) (off int, ok bool) {
	layout := &f.job.Layout
	if !f.hasBlockTable() {
		return layout.Source(rank, chunk)
	}

	destination := chunk % layout.Ranks
	off, _ = f.headerOf(rank).blocks.block(f.n.memberOf(destination).localRank)
	return off, true
}
