package pipeline

import "github.com/ringo-ccl/ringo/pipeline/internal/intranode"

// A LocalGroup describes the ranks that share memory with this one. [New] takes it to run
// collectives in shared memory. It is a struct with these fields:
//
//	// SharedMemory must have mapped the control segments of Ranks, each of
//	// SegmentSize(len(Ranks)) bytes.
//	SharedMemory extension.SharedMemory
//
//	// Ranks lists the local ranks in ascending order, including this one.
//	Ranks []int
//
//	// Rank is the element of Ranks that identifies this rank.
//	Rank int
//
//	// CMA is true if every rank can read every other with cross-memory attach,
//	// which a Probe tests. All ranks must agree on it.
//	CMA bool
//
//	// PeerTimeout limits the wait for a peer to release buffers that cannot be
//	// revoked. Zero means transport.DefaultPeerTimeout.
//	PeerTimeout time.Duration
//	// Held, if not nil, reports whether to keep waiting for a rank because a
//	// debugger holds it.
//	Held func(rank int) bool
type LocalGroup = intranode.LocalGroup

// A Probe tests whether the ranks of a [LocalGroup] can read each other's memory with cross-memory
// attach. The zero value is ready to use, and it has one method:
//
//	func (p *Probe) CheckCMA(ctx context.Context, g *LocalGroup) error
//
// CheckCMA returns nil if this rank can read every peer in g. All ranks of g must call it, and each
// must keep p alive until all calls have returned, because the peers read p itself. Set g.CMA only if
// the call has succeeded on every rank.
type Probe = intranode.Probe

// SegmentSize returns the size in bytes of the control segment that each of so many local ranks needs.
func SegmentSize(ranks int) int { return intranode.SegmentSize(ranks) }

// ErrEarlierMismatch indicates that local ranks made different calls, too long ago for Job.Check to tell which.
// [Runner.Run] wraps it, so test for it with errors.Is.
var ErrEarlierMismatch = intranode.ErrEarlierMismatch
