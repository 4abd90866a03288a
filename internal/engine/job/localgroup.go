package job

import (
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
)

// A LocalGroup describes the ranks that share memory with this one.
type LocalGroup struct {
	// SharedMemory must have mapped the control segments, each of pipeline.SegmentSize(len(Ranks)) bytes.
	SharedMemory extension.SharedMemory
	// Ranks lists the local ranks in ascending order, including this one.
	Ranks []int
	// Rank is the element of Ranks that identifies this rank.
	Rank int
	// CMA is true if every rank can read every other with cross-memory attach. All ranks must agree
	// on it.
	CMA bool
	// PeerTimeout is how long a rank waits for a peer to release buffers that cannot be revoked, before it
	// warns. Zero means transport.DefaultPeerTimeout.
	PeerTimeout time.Duration
	// Held, if not nil, reports whether to keep waiting for a rank because a debugger holds it.
	Held func(rank int) bool
}

// MayUseCMA reports whether peers may read the source of a collective with cross-memory attach (CMA). They
// never do in a reduction. CMA can only copy, so the receiver would have to copy the data before reducing it.
// If the sender stages the data in shared memory instead, the sender's CPU makes that copy.
func (g *LocalGroup) MayUseCMA(reduces bool) bool { return g.CMA && !reduces }

// ErrEarlierMismatch indicates that local ranks made different calls too long ago to tell which.
var ErrEarlierMismatch = errors.New("ranks differ in an earlier collective")
