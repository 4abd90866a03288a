//go:build linux && cgo

package verbs

// Connections share completion queues and the control transport, so the ID of a request has to say
// where its completion belongs:
//
//	bits 32-63  index of the connection in verbsTransport.conns
//	bits 16-31  requestKind
//	bits  0-15  number: the receive buffer of a wrRecv, the number of another WR, or the step of a control request
const (
	idConnShift = 32
	idKindShift = 16
	idFieldMask = 0xffff
)

// requestKind is the part of a request ID that selects the completion handler.
type requestKind uint64

// Kinds of work requests on the QP.
const (
	wrPayload requestKind = iota // RDMA write, msgPayload or msgTruncated
	wrCredit                     // msgCredit
	wrRecv                       // incoming message
	wrProbe                      // empty RDMA write; see watchdog
)

// Kinds of requests on the control connection.
const (
	ctrlSend requestKind = iota
	ctrlRecv
)

func (c *conn) requestID(kind requestKind, number int) uint64 {
	return uint64(c.index)<<idConnShift | uint64(kind)<<idKindShift | uint64(number)
}

func connIndexOf(id uint64) int {
	return int(id >> idConnShift)
}

func kindOf(id uint64) requestKind {
	return requestKind((id >> idKindShift) & idFieldMask)
}

func numberOf(id uint64) int {
	return int(id & idFieldMask)
}
