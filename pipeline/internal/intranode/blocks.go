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

// hasBlockTable reports whether the headers of the current flow have block tables.
func (n *Node) hasBlockTable() bool { return n.flow.job.Layout.IsAllToAllV() }

// blockTableSize returns the size in bytes of a table in the current flow.
func (n *Node) blockTableSize() int {
	if !n.hasBlockTable() {
		return 0
	}
	return wordSize * (1 + 2*len(n.Ranks))
}

// appendBlockTable appends this rank's table, if the flow has any.
func (n *Node) appendBlockTable(b []byte) []byte {
	if !n.hasBlockTable() {
		return b
	}

	j := n.flow.job
	b = appendWords(b, uint64(j.SourceLen))
	for _, rank := range n.Ranks {
		b = appendWords(b, uint64(j.Layout.Offset(rank)), uint64(j.Layout.BlockEnds[rank]))
	}
	return b
}

// checkBlockTables verifies that each local peer sends as many bytes as this rank expects. Between hosts,
// the fingerprints do that.
func (n *Node) checkBlockTables() error {
	if !n.hasBlockTable() {
		return nil
	}

	layout := &n.flow.job.Layout
	for i := range n.members {
		m := &n.members[i]
		start, end := m.header.blocks.block(n.localRank)
		if want := layout.Len(m.rank*layout.Ranks + n.Rank); end-start != want {
			return n.lengthMismatch(n.flow.call, m.rank, end-start, want)
		}
	}
	return nil
}

// lengths returns the sizes in bytes of the buffers of m that peers may need.
func (n *Node) lengths(m *member) (source, result int) {
	if n.hasBlockTable() {
		return m.header.blocks.sourceLen(), 0
	}
	layout := &n.flow.job.Layout
	return layout.SourceLen(m.rank), layout.ResultLen(m.rank)
}

// SourceOffset returns the offset of chunk in the source of a local rank, and whether the source
// contains it. In an AllToAllV, the chunk must be addressed to a local rank.
func (n *Node) SourceOffset(rank, chunk int) (off int, ok bool) {
	layout := &n.flow.job.Layout
	if !n.hasBlockTable() {
		return layout.Source(rank, chunk)
	}

	destination := chunk % layout.Ranks
	off, _ = n.memberOf(rank).header.blocks.block(n.memberOf(destination).localRank)
	return off, true
}
