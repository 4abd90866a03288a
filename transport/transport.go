package transport

import (
	"context"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/mem"
)

// A Driver opens one kind of transport. Programs pass drivers explicitly; there is no global
// registry.
type Driver interface {
	// Name returns the transport's short name, such as "tcp". It must be the same on every rank.
	Name() string
	// Open creates a rank's Transport. It returns ErrNotSupported, wrapped with the cause, if the
	// transport is unavailable on this host.
	Open(ctx context.Context, id Identity) (Transport, error)
}

// Identity holds a rank's credentials and connection settings.
type Identity struct {
	// Job identifies the job. Connections between ranks of different jobs are rejected.
	Job uint64
	// Token is the job's shared secret. It is never transmitted.
	Token []byte
	// TLS names this process's certificates, or is zero. With them or a token, both ends of a connection
	// authenticate with TLS 1.3, and TCP traffic between hosts is encrypted.
	TLS TLSFiles
	// Plaintext ends the encryption after the handshake, if the peer has set it too.
	Plaintext bool
	// Rank is the caller's rank, from 0 to WorldSize-1. WorldSize is the number of ranks in the job.
	Rank, WorldSize int
	// RendezvousIP is this host's address on the network used for rendezvous, if any. Inter-node
	// transports try that network first.
	RendezvousIP netip.Addr
	// Loopback reports that all ranks are on this host, and that no rank can join from another host. Transports
	// then listen only on loopback, unless their configuration names an address.
	Loopback bool
	// Device is the GPU that holds most of the rank's buffers, or nil if there is none or it is unknown.
	Device mem.Device
	// Logger receives diagnostics such as rejected connections. If nil, they are discarded. Its attributes
	// already identify the process.
	Logger *slog.Logger
	// PeerTimeout is how long a peer may be unreachable. Soon after that time, the outstanding requests for the
	// peer fail with ErrPeerLost. Zero means DefaultPeerTimeout. A peer whose process is stopped, or does not
	// receive, still counts as reachable. Time in which this process was suspended does not count.
	PeerTimeout time.Duration
}

// HasCredentials reports whether id has a token or certificates.
func (id Identity) HasCredentials() bool {
	hasCertificates := id.TLS != TLSFiles{}
	return len(id.Token) > 0 || hasCertificates
}

// TLSFiles names the PEM files with which a process authenticates itself and its peers, both ranks
// and the rendezvous store. Set all three or none. The files are read for every connection, so they
// can be renewed while a job runs.
type TLSFiles struct {
	// Cert holds the certificate of this process, followed by any intermediates. It must allow both
	// client and server authentication.
	Cert string
	// Key holds the private key of Cert.
	Key string
	// CA holds the authorities whose certificates are accepted from peers. Host names are not checked.
	CA string
}

// DefaultPeerTimeout is the default for Identity.PeerTimeout.
const DefaultPeerTimeout = 10 * time.Second

// Transport holds one rank's connections, registered memory and completion queue. The package
// comment defines its contract, which transporttest.Run verifies.
//
// One goroutine at a time, the owner, may use a Transport and the objects created from it. Only
// Wake, Close, Dial, Listener.Accept, Register and the Close of an idle MemoryRegion may be called
// concurrently with the owner and with each other.
//
// A Transport whose sends complete before their data has left the host must also be a [Flusher].
//
// Transports and memory regions are compared with ==, so their types must be comparable, such as
// pointers.
type Transport interface {
	// Caps returns the transport's capabilities, which never change.
	Caps() Caps

	// Listen starts listening for connections. A Transport has at most one Listener.
	Listen(ctx context.Context) (Listener, error)

	// Dial connects to addr, the Listener.Addr of peer.Rank, and returns when the handshake is
	// complete. Several calls may be in progress at once.
	Dial(ctx context.Context, addr string, peer Peer) (Conn, error)

	// Register makes m usable in requests. The caller must close the region and keep m valid until
	// then.
	Register(m mem.Memory) (MemoryRegion, error)

	// Poll makes progress without blocking, stores up to len(done) completions in done and returns their number.
	// For each connection and direction, completions are in posting order. If Request.Ahead is used, only requests
	// with the same Seq keep that order.
	//
	// A failed request is reported in Completion.Err. An error from Poll itself normally concerns the whole
	// transport. The exception is an OpError with a Peer. It means that a send to that peer has already completed
	// successfully, but that its data will not arrive.
	Poll(done []Completion) (int, error)

	// Wait blocks until a completion is available, Wake is called or ctx is done, in which case it
	// returns ctx.Err(). It may also return nil spuriously. It spins for a bounded time and then
	// sleeps, so an idle rank uses no CPU.
	Wait(ctx context.Context) error

	// Wake makes the current or next Wait return. It is safe for concurrent use.
	Wake()

	// Close closes every connection. Outstanding requests complete with ErrClosed and can still be
	// polled. The caller must close regions separately.
	Close() error
}

// Peer identifies the remote end of a connection.
type Peer struct {
	// Rank is the remote rank.
	Rank int
	// Index distinguishes connections between the same two ranks. The dialer chooses it. At most one
	// connection exists for each combination of dialer, acceptor and index.
	Index int
}

// Listener accepts connections from ranks of the same job. It rejects and logs unauthenticated
// connections without returning them to the caller.
type Listener interface {
	// Addr returns the address that peers pass to Dial. Its format depends on the transport.
	Addr() string
	// Accept waits for the next connection or until ctx is done.
	Accept(ctx context.Context) (Conn, error)
	io.Closer
}

// Conn is a reliable, ordered, full-duplex connection between two ranks. In each direction, receives match
// sends in posting order, unless requests have Ahead set; see [Matches].
//
// Wrapping a built-in Transport or Conn in another type hides its private features, such as direct access
// to shared memory and the checks for GPUDirect RDMA. Use such wrappers only with host memory.
type Conn interface {
	// Peer returns the remote rank and the connection's index.
	Peer() Peer

	// PostSend posts a send and PostRecv posts a receive. After a successful post, the transport
	// owns the buffer until the request completes: the caller must not write a send buffer or
	// access a receive buffer. After ErrQueueFull nothing was posted; call Poll and retry.
	PostSend(r Request) error
	PostRecv(r Request) error

	// Close closes the connection gracefully. Outstanding requests complete with ErrClosed locally
	// and with ErrPeerClosed at the peer.
	io.Closer
}

// Request describes one send or receive.
type Request struct {
	// The buffer is bytes [Off, Off+Len) of Region. Region may be nil if Len is 0.
	Region   MemoryRegion
	Off, Len int
	// Seq and Tag are values that a send delivers to the Completion of the matching receive. Tag is ignored
	// in a receive. Seq affects matching only together with Ahead.
	Seq, Tag uint32
	// Ahead indicates that the caller may still post requests with an earlier Seq in this direction, because it
	// has not finished an earlier collective. The transport must not let this request delay those; see [Matches].
	// Ahead requires Caps.Overlaps.
	Ahead bool
	// ID is returned unchanged in the Completion.
	ID uint64
}

// Completion reports the outcome of one request.
type Completion struct {
	// ID is the Request.ID.
	ID uint64
	// Peer is the remote end of the request's connection.
	Peer Peer
	// Seq and Tag are the values of the send request.
	Seq, Tag uint32
	// N is the number of bytes transferred. For a receive it may be less than Len.
	N int
	// Err is nil on success, or an *OpError that wraps one of the sentinel errors. Any error is
	// fatal to the connection: all its other requests fail too.
	Err error
}

// MemoryRegion is memory that is registered with a Transport for use in requests.
type MemoryRegion interface {
	// Memory returns the registered memory.
	Memory() mem.Memory
	// Close deregisters the memory. It fails with ErrRegionInUse while a request on the region is
	// outstanding.
	io.Closer
}

// Caps describes a transport's capabilities and limits.
type Caps struct {
	// Name is the driver's name.
	Name string
	// Kinds lists the kinds of memory that Register accepts. Even if it includes mem.OnDevice,
	// Register returns ErrNotSupported for a device that the transport cannot access.
	Kinds []mem.Kind
	// InProcess is true if the transport reaches only ranks in the same process. If it cannot reach a rank, that
	// does not show that the rank is on another host.
	InProcess bool
	// PinsMemory is true if Register pins pages, which takes time per page and counts against
	// RLIMIT_MEMLOCK. Otherwise registration is nearly free.
	PinsMemory bool
	// Overlaps is true if the transport supports Request.Ahead. Otherwise the started collectives that use
	// it run one at a time.
	Overlaps bool
	// MaxMessage is the largest Len in bytes.
	MaxMessage int
	// QueueDepth is the maximum number of outstanding sends, and separately of receives, per Conn.
	QueueDepth int
}

// Supports reports whether Register accepts memory of kind k.
func (c Caps) Supports(k mem.Kind) bool {
	return slices.Contains(c.Kinds, k)
}

// A Flusher is a Transport whose sends may complete before the data has left this host. Any other
// Transport promises that a completed send no longer depends on the sender's process or host. A type
// that wraps a Flusher must therefore forward Flush.
type Flusher interface {
	// Flush waits until the peers' hosts have the data of all completed sends. It keeps waiting for a live peer,
	// however late that peer reads. It fails with ErrPeerLost or ErrPeerClosed if a connection ends before the
	// data has arrived. If ctx is done first, it returns an *OpError that names a peer that still lacks data, and
	// wraps ctx.Err(). Even if ctx is already done, it returns nil if all data has arrived.
	//
	// Call Flush only just before Close: no request may be outstanding, and none may be posted afterward. Flush
	// itself may be called again. It discards incoming messages, so that two ranks in Flush cannot block each
	// other. Once Flush has begun, a peer that posts further requests may already see the connection as closed. If
	// a peer has closed, Flush may treat the data for it as unwanted and succeed.
	Flush(ctx context.Context) error
}

// Flush calls the Flush method of t, if it is a [Flusher].
func Flush(ctx context.Context, t Transport) error {
	if f, ok := t.(Flusher); ok {
		return f.Flush(ctx)
	}
	return nil
}
