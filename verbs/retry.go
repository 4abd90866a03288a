package verbs

import "time"

// retryCount is the QP's retransmission limit. Soft-RoCE treats the maximum, 7, as infinite.
const retryCount = 6

// A QP's local ACK timeout is ackTimeoutUnit × 2^exponent.
const (
	ackTimeoutUnit = 4096 * time.Nanosecond
	minAckExponent = 8 // 1 ms; shorter timeouts break connections that are merely slow
	// A lost packet at the end of a message stalls it for the ACK timeout, so this must not grow with the peer
	// timeout. 4.3 s is also the default of NCCL_IB_TIMEOUT.
	maxAckExponent = 20
)

// ackTimeout returns the exponent of the shortest local ACK timeout with which the last retransmission follows
// the peer timeout, but at most maxAckExponent.
func ackTimeout(peerTimeout time.Duration) uint8 {
	for exponent := uint8(minAckExponent); exponent < maxAckExponent; exponent++ {
		if retryCount*(ackTimeoutUnit<<exponent) >= peerTimeout {
			return exponent
		}
	}
	return maxAckExponent
}

// longestOutage returns the time for which a QP retransmits, up to the peer timeout. That is at most 25.8 s. It is
// also how long a link may be down while a QP is set up, since the other QPs on it would not outlast more.
func longestOutage(peerTimeout time.Duration) time.Duration {
	return min(peerTimeout, retryCount*(ackTimeoutUnit<<maxAckExponent))
}
