package planner

import (
	"math"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// lengths holds what the template of a call and its description in the log depend on. All numbers are in bytes. A collective
// without blocks counts as one block.
type lengths struct {
	longest, total int // the longest block, and all blocks together
	source, result int // this rank's buffers

	// ends and recvEnds are the offsets at which the blocks of the source and of the result end, if the call has counts.
	// They differ only in an AllToAllV.
	ends, recvEnds []int
}

// blockEnds is the memory for the slices of a layout or of lengths.
type blockEnds struct{ send, recv []int }

// lengthsOf returns the lengths of a valid layout.
func lengthsOf(layout *schedule.Layout) lengths {
	return lengths{
		longest:  layout.MaxChunkLen(),
		total:    layout.TotalLen(),
		source:   layout.SourceLen(layout.Rank),
		result:   layout.ResultLen(layout.Rank),
		ends:     layout.BlockEnds,
		recvEnds: layout.ResultBlockEnds(),
	}
}

// measure sets l, except for the lengths of the buffers, from the arguments of c. It reports false if they yield no whole
// number of elements.
func (p *Planner) measure(l *lengths, c *Call, ends *blockEnds) bool {
	elem := c.Type.Size()
	ranks := p.cfg.Query.Ranks
	if elem == 0 {
		return false
	}
	if c.Counts != nil || c.RecvCounts != nil {
		return p.measureCounts(l, c, ends)
	}

	l.longest = c.SrcLen
	if c.Collective.IsSizedByResult(p.cfg.Rank, c.Root) {
		l.longest = c.DstLen
	} else if c.Collective.HasPairBlocks() {
		l.longest /= ranks
	}

	l.total = l.longest
	if c.Collective.HasBlocks() {
		l.total *= ranks
	}
	return l.longest%elem == 0
}

// measureCounts implements measure for a call with counts.
func (p *Planner) measureCounts(l *lengths, c *Call, ends *blockEnds) bool {
	isAllToAllV := c.Collective.HasPairBlocks()
	if !c.Collective.HasBlocks() || isAllToAllV != (c.RecvCounts != nil) {
		return false
	}
	if p.setBlockEnds(ends, c) != nil {
		return false
	}

	l.ends = ends.send
	l.recvEnds = ends.send
	l.longest = schedule.LongestBlock(ends.send)
	l.total = ends.send[len(ends.send)-1]
	if isAllToAllV {
		l.recvEnds = ends.recv
		l.longest = max(l.longest, schedule.LongestBlock(ends.recv))
	}
	return true
}

// ofBuffer returns the length of a buffer of rank that has so many blocks. ends is l.ends or l.recvEnds.
func (l *lengths) ofBuffer(blocks int, ends []int, rank int) int {
	switch {
	case ends == nil || blocks == 0:
		return blocks * l.longest
	case blocks == 1:
		return schedule.BlockLen(ends, rank)
	}
	return ends[len(ends)-1]
}

// setBlockEnds validates the counts of c, which has blocks, and sets ends from them.
func (p *Planner) setBlockEnds(ends *blockEnds, c *Call) (err error) {
	ends.send, err = p.appendBlockEnds(ends.send[:0], c, c.Counts)
	if err != nil || !c.Collective.HasPairBlocks() {
		return err
	}

	// In an AllToAllV, only the block that this rank sends to itself can be checked locally.
	ends.recv, err = p.appendBlockEnds(ends.recv[:0], c, c.RecvCounts)
	if err != nil {
		return err
	}
	if send, recv := c.Counts[p.cfg.Rank], c.RecvCounts[p.cfg.Rank]; send != recv {
		return c.invalidf("this rank sends %d elements to itself but expects %d", send, recv)
	}
	return nil
}

// appendBlockEnds validates counts of c, and appends the byte offsets at which the blocks end.
func (p *Planner) appendBlockEnds(ends []int, c *Call, counts []int) ([]int, error) {
	if ranks := p.cfg.Query.Ranks; len(counts) != ranks {
		return nil, c.invalidf("got %d counts, want %d (one per rank)", len(counts), ranks)
	}

	total := 0 // elements
	elem := c.Type.Size()
	limit := math.MaxInt / elem
	for rank, count := range counts {
		if count < 0 || count > limit-total {
			return nil, c.invalidf("count for rank %d of the group is %d, want 0 to %d", rank, count, limit-total)
		}
		total += count
		ends = append(ends, total*elem)
	}
	return ends, nil
}

// fnvOffset is the initial hash of 64-bit FNV.
const fnvOffset = 14695981039346656037

func hashCounts(counts []int) uint64 {
	h := uint64(fnvOffset)
	for _, count := range counts {
		h = wire.Mix(h, uint64(count))
	}
	return h
}
