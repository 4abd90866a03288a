package ibv

import "errors"

// ErrNoLibrary means that libibverbs cannot be used by this program.
var ErrNoLibrary = errors.New("libibverbs cannot be used")

// WR is one request: a write of [Local, Local+Length) to the peer's memory at Remote
// or, with Send, a short message to the next place that the peer has for one. It is
// laid out like struct work in table.h.
type WR struct {
	ID, Local, Remote uint64
	Length            uint32
	LKey, RKey        uint32
	Send              bool
	Signaled          bool // its end is reported, and that of all before it
	Inline            bool // the bytes are free when Post returns
}

// WC is the end of a request. Status 0 is success. It is laid out like struct done.
type WC struct {
	ID        uint64
	Status    uint32
	Bytes     uint32 // of a message that came
	QPNum     uint32 // number of the Pair
	VendorErr uint32
}

// ConnectParams connects a Pair with its peer. Numbers are as the other end's Pair and Port say.
type ConnectParams struct {
	GID                            [16]byte
	DestQPNum, SendPSN, ReceivePSN uint32
	MTU                            uint32 // as Port.MTU
	LID                            uint16
	Port, GIDIndex                 uint8
	Global                         bool // by GID, as RoCE needs it
	TrafficClass                   uint8
	Timeout                        uint8 // 4.096 µs · 2^Timeout until something is sent again
	Retries                        uint8
}

// PortAttr is the state of a device's port.
type PortAttr struct {
	Active bool
	Global bool   // packets carry GIDs: on Ethernet, and where the port demands it
	MTU    uint32 // 1: 256 bytes, each step doubles
	LID    uint16
	// MaxMessage is the longest write in bytes.
	MaxMessage int
}

// maxBatch is how many requests or completions one call takes.
const maxBatch = 32
