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

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// authPurpose keeps a proof for this protocol from being one for another.
const authPurpose = "ringo shm v1"

// Transport is one rank's unix sockets and shared memory.
type Transport struct {
	*stream.Transport
	cfg    Config
	dialer net.Dialer
	local  localGroup
}

var (
	_ transport.Transport    = (*Transport)(nil)
	_ transport.SharedMemory = (*Transport)(nil)
)

func open(cfg Config, id transport.Identity) (transport.Transport, error) {
	t := &Transport{cfg: cfg.withFallbackDir()}
	t.Transport = stream.Open(stream.Config{Name: Name, Purpose: authPurpose, CheckPeer: t.authorize, Divert: t.divert}, id)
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

// Locality is the host part of an address.
func (t *Transport) Locality(addr string) string {
	host, _, _ := strings.Cut(addr, "|")
	return host
}

// listenerKey tells the listening sockets of this process apart: Transports that agree in it share one.
type listenerKey struct {
	cfg  Config
	host string
}

// Listen accepts connections on the process's one socket, an abstract one with a name that nobody
// can guess: nothing of it is left in any directory.
func (t *Transport) Listen(ctx context.Context) (transport.Listener, error) {
	open := func(ctx context.Context) (net.Listener, error) {
		var name [16]byte
		rand.Read(name[:])
		var lc net.ListenConfig
		return lc.Listen(ctx, "unix", "@ringo-"+hex.EncodeToString(name[:]))
	}
	host := stream.HostID()
	return t.Serve(ctx, listenerKey{t.cfg, host}, open, func(a net.Addr, _ uint64) (string, error) { return host + "|" + a.String(), nil })
}

// Dial connects to a rank of the same host.
func (t *Transport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	nc, err := t.dial(ctx, addr)
	if err == nil {
		err = t.authorize(nc, peer)
	}
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}
	c, err := t.Connect(ctx, nc, peer)
	if err != nil {
		return nil, t.OpError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}
	return c, nil
}

func (t *Transport) dial(ctx context.Context, addr string) (*net.UnixConn, error) {
	host, socket, ok := strings.Cut(addr, "|")
	if !ok || !strings.HasPrefix(socket, "@") || len(socket) > 100 {
		return nil, fmt.Errorf("%w: address %.64q is not of the form host|@socket", transport.ErrInvalid, addr)
	}
	if here := stream.HostID(); host != here {
		return nil, fmt.Errorf("%w: it is on host %s, this is %s; shared memory ends at the host, or at its network namespace", transport.ErrNotSupported, host, here)
	}
	nc, err := t.dialer.DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	return nc.(*net.UnixConn), t.Authenticate(ctx, nc, 0) // as "unix" sockets are
}

// authorize refuses processes of other users, unless the job's token tells strangers from members. Those who make a
// team do so when they can tell each other.
func (t *Transport) authorize(nc net.Conn, peer transport.Peer) error {
	if peer.Lane >= stream.FirstDivertedLane {
		return nil
	}
	err := t.checkUser(nc)
	if err != nil {
		nc.Close()
	}
	return err
}

// checkUser says why a process of another user may not share memory with this one.
func (t *Transport) checkUser(nc net.Conn) error {
	if len(t.Identity().Token) > 0 {
		return nil
	}
	raw, err := nc.(*net.UnixConn).SyscallConn()
	if err != nil {
		return err
	}
	var c *unix.Ucred
	if failed := raw.Control(func(fd uintptr) { c, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); failed != nil || err != nil {
		return fmt.Errorf("who is at the other end: %w", errors.Join(failed, err))
	}
	if me := os.Geteuid(); int(c.Uid) != me {
		return fmt.Errorf("%w: a process of user %d, and one of user %d; run all ranks as one user, or set a token (RINGO_TOKEN)", transport.ErrNotSupported, c.Uid, me)
	}
	return nil
}

// Wake makes the current or next Wait or Await return.
func (t *Transport) Wake() {
	t.Transport.Wake()
	t.local.wake()
}

// Close ends every connection with a goodbye, also those of the team. The memory
// stays mapped until Disband.
func (t *Transport) Close() error {
	err := t.Transport.Close()
	t.local.close(true)
	return err
}

// Kill ends the transport as the death of its process would; see stream's.
func (t *Transport) Kill() {
	t.Transport.Kill()
	t.local.close(false)
}
