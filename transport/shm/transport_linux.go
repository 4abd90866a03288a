package shm

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

const (
	// authPurpose is the domain separator of this protocol's authentication handshake.
	authPurpose = "ringo shm v1"
	// maxSocketName keeps the name of a socket within the 108 bytes of sockaddr_un.sun_path.
	maxSocketName = 100
	// redialInterval is the time between attempts to enter a full backlog. No event reports that it has room.
	redialInterval = 10 * time.Millisecond
)

// shmTransport implements [transport.Transport] and [extension.SharedMemory] for one rank.
type shmTransport struct {
	*stream.Transport // connections and requests; it moves messages through a pipe
	cfg               Config
	dialer            net.Dialer
	local             localGroup // the state behind SharedMemory

	loggedTwoCopies bool // a pipe has logged that it cannot read send buffers
}

var (
	_ transport.Transport      = (*shmTransport)(nil)
	_ extension.SharedMemory   = (*shmTransport)(nil)
	_ extension.MappingWatcher = (*shmTransport)(nil)
	_ extension.HostSetter     = (*shmTransport)(nil)
	_ extension.Sleeper        = (*shmTransport)(nil)
)

func open(cfg Config, id transport.Identity) (transport.Transport, error) {
	t := &shmTransport{}
	t.Transport = stream.Open(stream.Config{
		Name:      Name,
		Purpose:   authPurpose,
		CheckPeer: t.authorize,
		Divert:    t.divert,
		OpenPipe:  t.openPipe,
	}, id)
	t.cfg = cfg.withFallbackDir(t.Identity().Logger) // unlike id.Logger, this is never nil

	err := t.cfg.probe()
	if err == nil {
		err = t.local.open(t)
	}
	if err != nil {
		t.Transport.Close()
		return nil, t.OpError("open", -1, err)
	}
	return t, nil
}

// Locality returns the host ID in addr, which has the form host|@socket.
func (t *shmTransport) Locality(addr string) string {
	host, _, _ := strings.Cut(addr, "|")
	return host
}

// listenerKey identifies a listening socket. Transports of a process with equal keys share it.
type listenerKey struct {
	cfg  Config
	host string
}

// Listen accepts connections on the process's shared socket.
func (t *shmTransport) Listen(ctx context.Context) (transport.Listener, error) {
	host := hostinfo.HostID()
	formatAddr := func(socket net.Addr, _ uint64) (string, error) {
		return host + "|" + socket.String(), nil
	}
	return t.Serve(ctx, listenerKey{cfg: t.cfg, host: host}, listenUnix, formatAddr)
}

// listenUnix opens a socket with a random name in the abstract namespace, which leaves no file behind.
func listenUnix(ctx context.Context) (net.Listener, error) {
	var name [16]byte
	rand.Read(name[:])
	var lc net.ListenConfig
	return lc.Listen(ctx, "unix", "@ringo-"+hex.EncodeToString(name[:]))
}

// Dial connects to a rank on the same host.
func (t *shmTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	fail := func(err error) (transport.Conn, error) {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}

	nc, err := t.dial(ctx, addr)
	if err != nil {
		return fail(err)
	}
	if err := t.authorize(nc, peer); err != nil {
		return fail(err)
	}
	c, err := t.Connect(ctx, nc, peer, nil)
	if err != nil {
		return fail(err)
	}
	return c, nil
}

// Call sends a request of the control channel to the rank that listens at addr, and returns its response.
func (t *shmTransport) Call(ctx context.Context, addr string, rank int, request []byte) ([]byte, error) {
	return t.CallOn(ctx, rank, request, func() (net.Conn, error) { return t.dial(ctx, addr) })
}

// dial returns an authenticated connection to the process that listens at addr.
func (t *shmTransport) dial(ctx context.Context, addr string) (*net.UnixConn, error) {
	host, socket, ok := strings.Cut(addr, "|")
	if !ok || !strings.HasPrefix(socket, "@") || len(socket) > maxSocketName {
		return nil, fmt.Errorf("%w: address %.64q is not of the form host|@socket", transport.ErrInvalid, addr)
	}
	if localHost := hostinfo.HostID(); host != localHost {
		return nil, fmt.Errorf("%w: the peer is on host %s, this rank on %s; "+
			"shared memory requires the same host and network namespace", transport.ErrNotSupported, host, localHost)
	}

	nc, err := t.dialer.DialContext(ctx, "unix", socket)
	for errors.Is(err, unix.EAGAIN) { // the backlog is full, because the peer is slow or stopped
		sleep.For(ctx, redialInterval)
		nc, err = t.dialer.DialContext(ctx, "unix", socket)
	}
	if stream.IsPeerGone(err) {
		return nil, fmt.Errorf("%w: the process exited or stopped listening: %w", transport.ErrPeerLost, err)
	}
	if err != nil {
		return nil, err
	}

	// On a Unix socket, Authenticate returns nc itself. The name is random, so no socket ID is needed
	// to tell listeners apart. After an error, Authenticate has closed nc.
	_, err = t.Authenticate(ctx, nc, 0)
	return nc.(*net.UnixConn), err
}

// authorize closes nc and returns an error if checkUser fails. It skips setup connections, which
// Map checks itself so that it can report the error to all ranks.
func (t *shmTransport) authorize(nc net.Conn, peer transport.Peer) error {
	if peer.Index >= stream.FirstDivertedIndex {
		return nil
	}
	err := t.checkUser(nc)
	if err != nil {
		nc.Close()
	}
	return err
}

// checkUser returns an error if the job has no credentials and the peer runs as a different user.
func (t *shmTransport) checkUser(nc net.Conn) error {
	if t.Identity().HasCredentials() {
		return nil
	}
	raw, err := nc.(*net.UnixConn).SyscallConn()
	if err != nil {
		return err
	}

	var peer *unix.Ucred
	var sockoptErr error
	controlErr := raw.Control(func(fd uintptr) {
		peer, sockoptErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(controlErr, sockoptErr); err != nil {
		return fmt.Errorf("%w: get peer credentials: %w; set a token (RINGO_TOKEN)", transport.ErrNotSupported, err)
	}

	if me := os.Geteuid(); int(peer.Uid) != me {
		return fmt.Errorf("%w: ranks run as different users (%d and %d); run all ranks as one user, or set a token (RINGO_TOKEN)",
			transport.ErrNotSupported, peer.Uid, me)
	}
	return nil
}

// logTwoCopies logs, once per transport, that a pipe has declined a loan because it cannot access
// the peer's memory. Other errors are not a property of the host, and are not logged.
func (t *shmTransport) logTwoCopies(cause error) {
	if errors.Is(cause, transport.ErrNotSupported) && !t.loggedTwoCopies {
		t.loggedTwoCopies = true
		t.Identity().Logger.Info("shm: cannot read a peer's send buffer, falling back to two copies", "cause", cause)
	}
}

// Wake makes the current or next Wait or Await return.
func (t *shmTransport) Wake() {
	t.Transport.Wake()
	t.local.wake()
}

// Close closes all connections gracefully and notifies the local ranks. Shared memory stays mapped
// until Unmap.
func (t *shmTransport) Close() error {
	err := t.Transport.Close()
	t.local.close(true) // gracefully
	return err
}

// Kill simulates a crash for tests: it closes the transport so that peers get ErrPeerLost.
func (t *shmTransport) Kill() {
	t.Transport.Kill()
	t.local.close(false) // not gracefully
}
