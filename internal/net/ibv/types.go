package ibv

import "errors"

// ErrNoLibrary means that libibverbs could not be loaded.
var ErrNoLibrary = errors.New("libibverbs is unavailable")

// WR is a work request for Length bytes at address Local: an RDMA write to address Remote or, if
// Send is set, a send. Its layout matches struct go_wr in shim.h.
type WR struct {
	ID       uint64 // returned in the WC
	Local    uint64
	Remote   uint64
	Length   uint32
	LKey     uint32 // key of the MR that contains Local; unused if Inline is set
	RKey     uint32 // key of the peer's MR that contains Remote
	Send     bool
	Signaled bool // generate a WC, which implies that all earlier WRs have completed
	Inline   bool // copy the data, so that the buffer is reusable when PostSend returns
}

// WC is a work completion. Status 0 means success. Its layout matches struct go_wc in shim.h.
type WC struct {
	ID        uint64
	Status    uint32 // enum ibv_wc_status
	Bytes     uint32 // length of a received message
	QPNum     uint32 // local QP number
	VendorErr uint32
}

// ConnectParams holds the arguments of QP.Connect.
type ConnectParams struct {
	// These come from the peer.
	GID        [16]byte
	LID        uint16
	DestQPNum  uint32
	ReceivePSN uint32 // sequence number of the peer's first packet

	SendPSN      uint32 // sequence number of this QP's first packet
	MTU          uint32 // encoded like PortAttr.MTU
	Port         uint8
	GIDIndex     uint8 // of the local address
	Global       bool  // route by GID, as RoCE requires
	TrafficClass uint8
	ServiceLevel uint8
	Timeout      uint8 // ACK timeout of 4.096 µs × 2^Timeout
	Retries      uint8 // retransmissions after an ACK timeout
}

// PortAttr holds the attributes of a port.
type PortAttr struct {
	Active bool
	Global bool   // packets need a global route header; always true on Ethernet
	MTU    uint32 // enum ibv_mtu; see MTUBytes
	LID    uint16
	// MaxMessage is the maximum message size in bytes.
	MaxMessage int
}

// MTUBytes returns the MTU in bytes.
func (a PortAttr) MTUBytes() int {
	return 128 << a.MTU // the enum counts from 1 for 256 bytes
}

// maxBatch is the maximum number of WRs or WCs per cgo call. It equals BATCH in shim.c.
const maxBatch = 32
