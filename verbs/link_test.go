//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// needGuest skips tests that reconfigure the devices of the virtual machine in guest/run.sh.
func needGuest(t *testing.T) {
	if !testenv.Required("guest") {
		t.Skip("run by make test-rdma")
	}
}

// logLines is an io.Writer that delivers log records to a test.
type logLines chan string

func (l logLines) Write(b []byte) (int, error) {
	select {
	case l <- string(b):
	default:
	}
	return len(b), nil
}

// A pair is two ranks in one process.
type pair struct {
	*testing.T
	driver   *Driver
	ranks    [2]*Transport
	listener transport.Listener
	log      logLines
}

func newPair(t *testing.T, cfg Config) *pair {
	cfg.Control = tcp.New(tcp.Config{Listen: "127.0.0.1"})
	p := &pair{T: t, driver: New(cfg), log: make(logLines, 100)}
	testenv.Need(t, "rdma", p.driver.Check)
	for rank := range p.ranks {
		tr, err := p.driver.Open(t.Context(), transport.Identity{
			Job: 1, Rank: rank, WorldSize: 2, PeerTimeout: time.Minute, Logger: slog.New(slog.NewTextHandler(p.log, nil)),
		})
		require.NoError(t, err)
		t.Cleanup(func() { tr.Close() })
		p.ranks[rank] = tr.(*Transport)
	}
	var err error
	p.listener, err = p.ranks[1].Listen(t.Context())
	require.NoError(t, err)
	return p
}

func (p *pair) connect(lane int) (ends [2]transport.Conn) {
	accepted := make(chan error)
	go func() {
		var err error
		ends[1], err = p.listener.Accept(p.Context())
		accepted <- err
	}()
	var err error
	ends[0], err = p.ranks[0].Dial(p.Context(), p.listener.Addr(), transport.Peer{Rank: 1, Lane: lane})
	require.NoError(p, errors.Join(err, <-accepted), "lane %d", lane)
	return ends
}

// transfer sends one message from rank 0 to rank 1 on each connection and verifies it.
func (p *pair) transfer(conns ...[2]transport.Conn) error {
	const size = 8
	buffers := [2][]byte{nil, make([]byte, size*len(conns))}
	for i := range conns {
		buffers[0] = fmt.Appendf(buffers[0], "%*d", size, i)
	}
	results := make(chan error)
	for rank, post := range []func(transport.Conn, transport.Request) error{transport.Conn.PostSend, transport.Conn.PostRecv} {
		region, err := p.ranks[rank].Register(mem.Bytes(buffers[rank]))
		require.NoError(p, err)
		defer region.Close()
		for i, ends := range conns {
			require.NoError(p, post(ends[rank], transport.Request{Region: region, Off: i * size, Len: size}))
		}
		go func() {
			for range conns {
				err = errors.Join(err, awaitCompletion(p.Context(), p.ranks[rank]))
			}
			results <- err
		}()
	}
	if err := errors.Join(<-results, <-results); err != nil {
		return err
	}
	require.Equal(p, buffers[0], buffers[1])
	return nil
}

func awaitCompletion(ctx context.Context, tr *Transport) error {
	for {
		var done [1]transport.Completion
		if n, err := tr.Poll(done[:]); n > 0 || err != nil {
			return errors.Join(err, done[0].Err)
		}
		if err := tr.Wait(ctx); err != nil {
			return err
		}
	}
}

func (p *pair) awaitLog(text string) {
	for timeout := time.After(time.Minute); ; {
		select {
		case line := <-p.log:
			if strings.Contains(line, text) {
				return
			}
		case <-timeout:
			p.Fatalf("%q was not logged", text)
		}
	}
}

func TestManyConnections(t *testing.T) {
	needGuest(t)
	p := newPair(t, Config{Devices: []string{"rxe0"}})
	var conns [200][2]transport.Conn
	for lane := range conns {
		conns[lane] = p.connect(lane)
	}
	require.NoError(t, p.transfer(conns[:]...))
}

// A link flap affects neither existing connections nor a transport that is opened meanwhile, as
// Split and the first Send do.
func TestLinkFlap(t *testing.T) {
	needGuest(t)
	setCarrier := func(on string) { require.NoError(t, os.WriteFile("/sys/class/net/dummy0/carrier", []byte(on), 0)) }
	p := newPair(t, Config{Devices: []string{"rxe0"}})
	ends := p.connect(0)
	require.NoError(t, p.transfer(ends))

	setCarrier("0")
	defer setCarrier("1")
	p.awaitLog("port is down")
	opened := make(chan error)
	go func() {
		id := p.ranks[0].id
		id.Job++
		tr, err := p.driver.Open(t.Context(), id)
		if err == nil {
			err = tr.Close()
		}
		opened <- err
	}()
	p.awaitLog("waiting for")
	setCarrier("1")
	require.NoError(t, <-opened)
	require.NoError(t, p.transfer(ends))
}

// The watchdog tolerates a peer that is late, and fails a QP that is still retransmitting a credit after
// the peer timeout.
func TestWatchdog(t *testing.T) {
	needGuest(t)
	p := newPair(t, Config{Devices: []string{"rxe0"}})
	tr := p.ranks[0]
	tr.id.PeerTimeout = 24 * time.Hour // for the retry limit of the QP
	ends := p.connect(0)
	require.NoError(t, p.transfer(ends))
	tr.id.PeerTimeout, tr.watchdog.armed = 2*time.Second, false

	require.NoError(t, ends[0].PostRecv(transport.Request{}))
	ctx, cancel := context.WithTimeout(t.Context(), 2*tr.id.PeerTimeout)
	defer cancel()
	require.ErrorIs(t, awaitCompletion(ctx, tr), context.DeadlineExceeded)

	ends[1].(*conn).destroyQP()
	require.NoError(t, ends[0].PostRecv(transport.Request{}))
	err := awaitCompletion(t.Context(), tr)
	require.ErrorIs(t, err, transport.ErrPeerLost)
	require.ErrorContains(t, err, "has completed no request for 2s")
}

// Ranks on different subnets connect through one rail, which the other rank opens on demand.
func TestSeparateRails(t *testing.T) {
	needGuest(t)
	p := newPair(t, Config{})
	for rank, tr := range p.ranks {
		require.Equal(t, fmt.Sprintf("rxe%d:1", rank), tr.AssignNIC(unbound(2), rank).Name)
	}
	for lane, want := range []string{"rxe0", "rxe1"} {
		ends := p.connect(lane)
		require.NoError(t, p.transfer(ends), "posted during the handshake")
		require.NoError(t, p.transfer(ends), "posted afterward")
		for _, end := range ends {
			require.Equal(t, want, end.(*conn).rail.port.Device)
		}
	}
}

// A container sees all devices in sysfs but can open only those that it was given.
func TestInaccessibleDevice(t *testing.T) {
	needGuest(t)
	require.NoError(t, os.Rename("/dev/infiniband/uverbs0", "/dev/hidden"))
	defer os.Rename("/dev/hidden", "/dev/infiniband/uverbs0")
	p := newPair(t, Config{})
	require.Equal(t, "rxe1:1", formatPorts(p.driver.Ports()))
	require.NoError(t, p.transfer(p.connect(0)))
}

func TestRenumberedGID(t *testing.T) {
	needGuest(t)
	p := newPair(t, Config{})
	p.ranks[0].rails[0].port.GIDIndex += 10 // as if the entry had moved since Open
	require.NoError(t, p.transfer(p.connect(0)))
}

// locatedGPU is a fake GPU at the first address of the fixtures.
type locatedGPU struct{}

func (locatedGPU) String() string { return "test:0" }
func (locatedGPU) PCI() string    { return "0000:13:00.0" }

// Register refuses the memory of a distant GPU. The test needs no RDMA device.
func TestGPUDirectLevel(t *testing.T) {
	host := fixture(t, "switch-per-gpu")
	tr := &Transport{cfg: Config{GPUDirectLevel: DistancePXB}, topology: host, ports: host.Ports}
	for rank, want := range []string{"cannot export its memory", "RINGO_NET_GDR_LEVEL=NODE"} {
		tr.rails = []*rail{{port: host.Ports[rank], index: rank}}
		tr.AssignNIC(unbound(8), rank)
		_, err := tr.Register(mem.At(locatedGPU{}, 1<<20, 64))
		require.ErrorIs(t, err, transport.ErrNotSupported)
		require.ErrorContains(t, err, want)
	}
}
