package verbs

import "time"

// retryCount is the QP's retransmission limit. Soft-RoCE treats the maximum, 7, as infinite.
const retryCount = 6

// A QP's local ACK timeout is ackTimeoutUnit × 2^exponent.
const (
	ackTimeoutUnit = 4096 * time.Nanosecond
	minAckExponent = 8 // 1 ms; shorter timeouts break connections that are merely slow
	// If the last packet of a message is lost, the message stalls for one ACK timeout. This limit, 4.3 s, keeps
	// a long peer timeout from making such stalls long too. It is also the default of NCCL_IB_TIMEOUT.
	maxAckExponent = 20
)

// ackTimeout returns the exponent of a QP's local ACK timeout, the interval between its retransmissions. It
// selects the shortest interval at which retryCount retransmissions take at least peerTimeout, but at most
// maxAckExponent. For a peer timeout of 10 s, the result is 19, or 2.1 s.
func ackTimeout(peerTimeout time.Duration) uint8 {
	for exponent := uint8(minAckExponent); exponent < maxAckExponent; exponent++ {
		if retryCount*(ackTimeoutUnit<<exponent) >= peerTimeout {
			return exponent
		}
	}
	return maxAckExponent
}

// longestOutage returns how long a link may be down without failing a transfer. That is the peer timeout, but
// at most the 25.8 s for which a QP can retransmit.
//
// The setup of a new QP waits equally long for a link that is down. Waiting longer would not help, because
// the existing QPs on that link would have failed by then.
func longestOutage(peerTimeout time.Duration) time.Duration {
	return min(peerTimeout, retryCount*(ackTimeoutUnit<<maxAckExponent))
}
