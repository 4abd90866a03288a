package pipeline

import "github.com/ringo-ccl/ringo/pipeline/internal/intranode"

// A Probe tests whether the ranks of a [job.LocalGroup] can read each other's memory with cross-memory
// attach. The zero value is ready to use, and it has one method:
//
//	func (p *Probe) CheckCMA(ctx context.Context, g *job.LocalGroup) error
//
// CheckCMA returns nil if this rank can read every peer in g. All ranks of g must call it, and each
// must keep p alive until all calls have returned, because the peers read p itself. Set g.CMA only if
// the call has succeeded on every rank.
type Probe = intranode.Probe

// SegmentSize returns the size in bytes of the control segment that each of so many local ranks needs.
func SegmentSize(ranks int) int { return intranode.SegmentSize(ranks) }
