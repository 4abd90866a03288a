package intranode

import (
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
)

// historyLength is the number of latest operations whose digests and fingerprints a rank publishes. Peers read
// them only to find or explain a mismatch.
const historyLength = 128

// A Call identifies an operation among the local ranks.
type Call struct {
	number uint64 // counting from 1
	digest uint64 // of the fingerprints of all operations up to this one
}

// calls holds the state of this rank's operations.
type calls struct {
	latest   Call
	history  *history      // of this rank, in its segment
	progress *uint64       // likewise; see progressOffset
	check    job.CheckFunc // of the latest operation that may have to explain a mismatch
}

// digestFactor must be odd. Repeated multiplication by an even factor would shift the hashes of old calls out
// of the digest.
const digestFactor = 0x9e3779b97f4a7c15

// Enter begins an operation for j. All local ranks must enter the same operations in the same order, even those
// in which they have nothing to send or receive. An operation may begin before the earlier ones have ended.
func (n *Node) Enter(j *job.Job) Call {
	*n.nextFingerprint() = j.Fingerprint
	n.calls.check = j.Check
	return n.enter(j.Hash)
}

// nextFingerprint returns the place for the fingerprint of the next operation, which must be set before enter.
func (n *Node) nextFingerprint() *[job.FingerprintSize]byte {
	return n.calls.history.fingerprint(n.calls.latest.number + 1)
}

// enter begins an operation whose fingerprint has the given hash.
func (n *Node) enter(hash uint64) Call {
	n.waiter.unannounced = true

	previous := n.calls.latest
	c := Call{number: previous.number + 1, digest: previous.digest*digestFactor + hash}
	n.calls.latest = c

	lane.StoreRelease(n.calls.history.digest(c.number), c.digest)
	lane.StoreRelease(n.calls.progress, 2*c.number)
	return c
}

// entered returns the number of operations that m has entered.
func (m *member) entered() uint64 { return atomic.LoadUint64(m.segment.word(progressOffset)) / 2 }

// differs reports whether the calls of this rank and of peer are known to differ, up to the given operation.
// Both must have entered it.
func (n *Node) differs(peer *member, operation uint64) bool {
	theirs := atomic.LoadUint64(peer.segment.history().digest(operation))

	// The peer may be so far ahead that it has reused the entry for a later operation, so check its progress after
	// loading the digest. It overwrites an entry before it counts the new operation as entered, hence the +1.
	newest := max(peer.entered()+1, n.calls.latest.number)
	isInHistory := operation > 0 && newest < operation+historyLength
	return isInHistory && theirs != atomic.LoadUint64(n.calls.history.digest(operation))
}

// latestInCommon returns the latest operation that both this rank and peer have entered.
func (n *Node) latestInCommon(peer *member) uint64 { return min(peer.entered(), n.calls.latest.number) }

// compareCalls returns an error if the calls of a local peer differ from this rank's. Ranks that disagree may
// wait for each other without exchanging a message that reveals the mismatch.
func (n *Node) compareCalls() error {
	for i := range n.members {
		if peer := &n.members[i]; n.differs(peer, n.latestInCommon(peer)) {
			return n.explainMismatch(peer)
		}
	}
	return nil
}

// explainMismatch returns an error that describes the first call in which peer differs from this rank.
func (n *Node) explainMismatch(peer *member) error {
	first := n.latestInCommon(peer)
	if n.differs(peer, first) && n.calls.check != nil {
		for n.differs(peer, first-1) {
			first--
		}
		want := n.calls.history.fingerprint(first)
		got := peer.segment.history().fingerprint(first)
		if err := n.calls.check(peer.rank, want[:], got[:]); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: ranks %d and %d of the group", job.ErrEarlierMismatch, n.Rank, peer.rank)
}

// lengthMismatch returns the error for a block of an AllToAllV whose size differs between rank and this rank.
// The fingerprints cannot show that.
func (n *Node) lengthMismatch(c Call, rank, sent, expected int) error {
	if n.calls.check != nil {
		want := *n.calls.history.fingerprint(c.number)
		got := want
		wire.SetBlock(want[:], rank, expected)
		wire.SetBlock(got[:], rank, sent)
		if err := n.calls.check(rank, want[:], got[:]); err != nil {
			return err
		}
	}
	return fmt.Errorf("intranode: rank %d sends %d bytes to rank %d, want %d", rank, sent, n.Rank, expected)
}
