package intranode

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/ipc"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/transport"
)

// Config configures a Node.
type Config struct {
	// AreaSize is the capacity in bytes of the outbox on a device. It must be the same on all local ranks.
	AreaSize int
	// DisablePeerAccess keeps the local ranks from mapping each other's device memory.
	DisablePeerAccess bool
	// HasRemoteRanks is set if the group has other ranks, for which a local one may be waiting in a transport.
	HasRemoteRanks bool
	// Host determines how long a wait spins.
	Host transport.Host
	// Logger receives warnings.
	Logger *slog.Logger
	// PeerWarnings, if not nil, replaces Logger for the fallbacks from peer access.
	PeerWarnings *ipc.Warnings
}

// A Node is one rank's end of the shared memory of a host. It is not safe for concurrent use.
type Node struct {
	job.LocalGroup
	Config
	control *job.Control

	members   []member           // by local rank
	localRank int                // index of this rank in Ranks
	byRank    []*member          // nil for a rank that is not local
	lanes     []*Lane            // likewise, by rank and lane
	toPeers   []*program.Message // one for each
	own       segment
	pool      *lane.Pool
	maxPiece  int

	// These fields serve the scripts.
	operands  [program.MaxLocalRanks][]byte // of the oldest one's reduction
	scaled    []byte                        // see Script.scale; nil until first used
	latestJob jobRole                       // see RunJob

	calls   calls
	waiter  waiter
	loans   loans
	flows   []*Flow // in flight
	devices devices
}

// A member is a local rank, which may be this one.
type member struct {
	rank      int
	localRank int
	segment   segment
	lanes     [program.Lanes]Lane

	pid int // for lane.Share, or 0 if the two ranks cannot share the copying of a loan

	lent     uint64 // loans that this rank has made to the member
	returned uint64 // loans of the member that this rank has returned
}

// New returns a Node for the group g.
func New(g job.LocalGroup, c Config, control *job.Control) (*Node, error) {
	n := &Node{
		LocalGroup: g,
		Config:     c,
		control:    control,
		members:    make([]member, len(g.Ranks)),
		localRank:  slices.Index(g.Ranks, g.Rank),
	}
	if n.localRank < 0 {
		return nil, fmt.Errorf("intranode: rank %d is not among the local ranks %v", g.Rank, g.Ranks)
	}

	size := SegmentSize(len(g.Ranks))
	n.byRank = make([]*member, slices.Max(g.Ranks)+1)
	for i, rank := range g.Ranks {
		s := g.SharedMemory.ControlSegment(rank)
		if len(s) < size {
			return nil, fmt.Errorf("intranode: control segment of rank %d has %d bytes, want %d", rank, len(s), size)
		}
		n.byRank[rank] = &n.members[i]
		n.members[i] = member{rank: rank, localRank: i, segment: s[:size]}
		if rank != g.Rank {
			n.members[i].pid = n.pidOf(rank)
			n.toPeers = append(n.toPeers, &program.Message{Peer: rank})
		}
	}
	n.own = n.members[n.localRank].segment
	n.calls.history = n.own.history()
	n.calls.progress = n.own.word(progressOffset)

	n.loans.party = lane.NewParty(n.own.word(epochOffset), n.Logger, n.peerTimeout())
	n.initLanes()
	n.initWaiter()
	n.initDevices()
	return n, nil
}

// pidOf returns the value of member.pid for a local peer.
func (n *Node) pidOf(rank int) int {
	if namer, ok := n.SharedMemory.(extension.ProcessNamer); ok && n.CMA && !n.Host.Oversubscribed() {
		return namer.PID(rank)
	}
	return 0
}

// memberOf returns the member for a local rank.
func (n *Node) memberOf(rank int) *member { return n.byRank[rank] }

// Close releases the mappings of device memory.
func (n *Node) Close() error {
	n.waiter.stop()
	return n.devices.table.Close()
}
