package balance

import "time"

// In a plan that follows sites, each host sends to three or four others at once, and receives from as many. Now and then
// several of them send to the same host at full speed. A switch with small buffers then drops packets, and a socket that
// loses its last ones waits 200 ms for a timeout. TCP does not prevent that, because it keeps raising its window until the
// next loss.
//
// A rank suspects such a switch when it loses a packet on a short path (see Path.isShort) while it is sending
// to several peers. For the next minute, it shrinks the send buffers of all its short paths whenever it sends
// to several peers. That limits the bytes in the network. The other data waits in the sender, where nothing is
// dropped. In a ring, a rank sends to only one peer, so its buffers stay large.
//
// Holding the data back in the Balancer would react too slowly, because it sees acknowledgments only in its
// samples. A low limit would leave the link idle between two samples, and a high one would let the switch
// overflow. Credit from the receiver, as in a Gather, would make these plans slower than a ring. Their
// receivers also send, so the credit would wait behind their own data.

const (
	// overflowMemory is how long the send buffers stay small after a loss. It is long because the rank can find
	// out that they must remain small only by losing another packet.
	overflowMemory = time.Minute
	// soloBytes is the number of bytes that a rank must send to one peer in a row to count as sending only to
	// that peer. It is the size of the pipeline's largest window.
	soloBytes = 4 << 20

	// refillTime is the time that a busy process needs to notice that a send buffer has room. A shrunk buffer
	// holds what its socket delivers in two round trips plus refillTime.
	refillTime = time.Millisecond
	// minSendBuffer suits an emulated switch with 128 KiB per port, and is only roughly right. On that
	// switch, 32 KiB lets sockets run into timeouts, and 16 KiB leaves the links idle for a tenth of the
	// time.
	minSendBuffer = 24 << 10
)

// noteSend records that b has sent a piece of so many bytes.
func (r *Rank) noteSend(b *Balancer, bytes int) {
	if r.latestSender != nil && r.latestSender != b {
		r.untilSolo = soloBytes
	}
	r.latestSender = b
	r.untilSolo = max(r.untilSolo-bytes, 0)
}

func (r *Rank) hasSeveralPeers() bool { return r.untilSolo > 0 }

// noteLoss records that a packet has been lost on a short path.
func (r *Rank) noteLoss(now time.Duration) {
	if r.hasSeveralPeers() {
		r.overflowUntil = now + overflowMemory
	}
}

// overflows reports whether the packets of b are likely to overflow a switch.
func (b *Balancer) overflows(now time.Duration) bool {
	return now < b.rank.overflowUntil && b.rank.hasSeveralPeers() && b.path.isShort()
}

// SendBuffer returns the bytes that the kernel should accept for each socket before they are acknowledged. It returns 0 if
// the kernel should decide.
func (b *Balancer) SendBuffer(now time.Duration) int {
	if !b.overflows(now) {
		return 0
	}

	socketRate := b.rateOf(b.Wanted()) / float64(b.filled(b.Wanted()))
	inFlight := socketRate * (2*b.path.RoundTrip + refillTime).Seconds()

	// The peer delays the acknowledgment of a single segment by 40 ms, so the buffer must hold at least two.
	return max(int(min(inFlight, 1<<30)), minSendBuffer, 2*b.path.Segment)
}
