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

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// needGuest skips tests that reconfigure the devices of the virtual machine in guest/run.sh.
func needGuest(t *testing.T) {
	if !testenv.Required("guest") {
		t.Skip("run by .ci/full devices")
	}
}

// logLines is an io.Writer that delivers log records to a test. It drops them while the channel is full.
type logLines chan string

func (l logLines) Write(b []byte) (int, error) {
	select {
	case l <- string(b):
	default:
	}
	return len(b), nil
}

// A pair is two ranks in one process. Rank 0 dials, and rank 1 listens.
type pair struct {
	t        *testing.T
	driver   *Driver
	ranks    [2]*verbsTransport
	listener transport.Listener
	log      logLines // of both ranks
}

// A connEnds holds the two ends of a connection, indexed by rank.
type connEnds [2]transport.Conn

func newPair(t *testing.T, cfg Config) *pair {
	cfg.Control = loopbackTCP()
	p := &pair{t: t, driver: New(cfg), log: make(logLines, 100)}
	testenv.Need(t, "rdma", p.driver.Check)

	for rank := range p.ranks {
		tr, err := p.driver.Open(t.Context(), transport.Identity{
			Job:         1,
			Rank:        rank,
			WorldSize:   2,
			PeerTimeout: time.Minute,
			Logger:      slog.New(slog.NewTextHandler(p.log, nil)),
		})
		require.NoError(t, err)
		t.Cleanup(func() { tr.Close() })
		p.ranks[rank] = tr.(*verbsTransport)
	}

	listener, err := p.ranks[1].Listen(t.Context())
	require.NoError(t, err)
	p.listener = listener
	return p
}

// connect returns a new connection. Its handshake advances only when the ranks poll.
func (p *pair) connect(index int) connEnds {
	dialed, accepted := connect(p.t, p.ranks[0], p.listener, transport.Peer{Rank: 1, Index: index})
	return connEnds{dialed, accepted}
}

// transfer sends one message from rank 0 to rank 1 on each connection and verifies it.
func (p *pair) transfer(conns ...connEnds) error {
	const size = 8
	var sent []byte
	for i := range conns {
		sent = fmt.Appendf(sent, "%*d", size, i) // a different message for each connection
	}
	received := make([]byte, len(sent))

	// The handshake needs both ranks to poll, so each gets a goroutine.
	results := make(chan error)
	awaitAll := func(tr *verbsTransport) {
		var errs []error
		for range conns {
			errs = append(errs, awaitCompletion(p.t.Context(), tr))
		}
		results <- errors.Join(errs...)
	}

	sendRegion, err := p.ranks[0].Register(mem.Bytes(sent))
	require.NoError(p.t, err)
	defer sendRegion.Close()
	for i, ends := range conns {
		require.NoError(p.t, ends[0].PostSend(transport.Request{Region: sendRegion, Off: i * size, Len: size}))
	}
	go awaitAll(p.ranks[0])

	recvRegion, err := p.ranks[1].Register(mem.Bytes(received))
	require.NoError(p.t, err)
	defer recvRegion.Close()
	for i, ends := range conns {
		require.NoError(p.t, ends[1].PostRecv(transport.Request{Region: recvRegion, Off: i * size, Len: size}))
	}
	go awaitAll(p.ranks[1])

	firstErr := <-results
	secondErr := <-results
	if err := errors.Join(firstErr, secondErr); err != nil {
		return err
	}
	require.Equal(p.t, sent, received)
	return nil
}

// awaitLog consumes log records until one contains text.
func (p *pair) awaitLog(text string) {
	timeout := time.After(testenv.TimeLimit(time.Minute))
	for {
		select {
		case line := <-p.log:
			if strings.Contains(line, text) {
				return
			}
		case <-timeout:
			p.t.Fatalf("%q was not logged", text)
		}
	}
}

// awaitCompletion waits for the next completion of tr and returns its error.
func awaitCompletion(ctx context.Context, tr *verbsTransport) error {
	done, err := nextCompletion(ctx, tr)
	if err != nil {
		return err
	}
	return done.Err
}

// One port serves more connections than fit into its first CQs.
func TestManyConnections(t *testing.T) {
	needGuest(t)
	p := newPair(t, Config{Devices: []string{"rxe0"}})

	conns := make([]connEnds, 200) // the first two CQs take 20 and 81; see firstCQSize
	for index := range conns {
		conns[index] = p.connect(index)
	}
	require.NoError(t, p.transfer(conns...))
}

// A link flap affects neither existing connections nor a transport that is opened meanwhile, as
// Split and the first Send do.
func TestLinkFlap(t *testing.T) {
	needGuest(t)
	setCarrier := func(value string) {
		require.NoError(t, os.WriteFile("/sys/class/net/dummy0/carrier", []byte(value), 0)) // the interface of rxe0
	}

	p := newPair(t, Config{Devices: []string{"rxe0"}})
	ends := p.connect(0)
	require.NoError(t, p.transfer(ends))

	setCarrier("0")
	defer setCarrier("1")
	p.awaitLog("port is down")

	// Open must wait for the port instead of failing.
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

	// The QP derives its retry limit from the timeout during the handshake. Make it retransmit for so
	// long that only the watchdog can fail the connection.
	tr.id.PeerTimeout = 24 * time.Hour
	ends := p.connect(0)
	require.NoError(t, p.transfer(ends))
	tr.id.PeerTimeout = 2 * time.Second
	tr.watchdog.armed = false // the next post restarts the timer with the new interval

	// The peer never sends, but its NIC acknowledges the probes.
	require.NoError(t, ends[0].PostRecv(transport.Request{}))
	ctx, cancel := context.WithTimeout(t.Context(), 2*tr.id.PeerTimeout)
	defer cancel()
	require.ErrorIs(t, awaitCompletion(ctx, tr), context.DeadlineExceeded)

	// Now its QP is gone, while its control connection stays open.
	ends[1].(*conn).destroyQP()
	require.NoError(t, ends[0].PostRecv(transport.Request{}))
	err := awaitCompletion(t.Context(), tr)
	require.ErrorIs(t, err, transport.ErrPeerLost)
	require.ErrorContains(t, err, "has completed no request for 2.25s")
}

// Ranks on different subnets connect through one rail, which the other rank opens on demand.
func TestSeparateRails(t *testing.T) {
	needGuest(t)
	p := newPair(t, Config{})
	for rank, tr := range p.ranks {
		nic := tr.AssignNIC(make([]extension.Affinity, 2), rank)
		require.Equal(t, fmt.Sprintf("rxe%d:1", rank), nic.Name)
	}

	// Rank 0 leads. From now on it is alone on its host, so connection 0 uses its first rail and connection
	// 1 the other.
	require.Equal(t, []string{"rxe1:1"}, p.ranks[0].AssignNIC(make([]extension.Affinity, 1), 0).Extra)
	for index, wantDevice := range []string{"rxe0", "rxe1"} {
		ends := p.connect(index)
		require.NoError(t, p.transfer(ends), "posted during the handshake")
		require.NoError(t, p.transfer(ends), "posted afterward")
		for _, end := range ends {
			require.Equal(t, wantDevice, end.(*conn).rail.port.Device)
		}
	}
}

// A container sees all devices in sysfs but can open only those that it was given.
func TestInaccessibleDevice(t *testing.T) {
	needGuest(t)
	const rxe0 = "/dev/infiniband/uverbs0"
	require.NoError(t, os.Rename(rxe0, "/dev/hidden"))
	defer os.Rename("/dev/hidden", rxe0)

	p := newPair(t, Config{})
	require.Equal(t, "rxe1:1", topo.FormatPorts(*p.driver.ports.Load()))
	ends := p.connect(0)
	require.NoError(t, p.transfer(ends))
}

// A connection looks up the GID index again instead of using the one that Open found.
func TestRenumberedGID(t *testing.T) {
	needGuest(t)
	p := newPair(t, Config{})
	p.ranks[0].rails[0].port.GIDIndex += 10 // as if the entry had moved since Open

	ends := p.connect(0)
	require.NoError(t, p.transfer(ends))
}

// locatedGPU is a fake GPU with a PCI address.
type locatedGPU struct{}

func (locatedGPU) String() string { return "test:0" }
func (locatedGPU) PCI() string    { return "0000:13:00.0" }

// Register refuses the memory of a distant GPU. The test needs no RDMA device.
func TestGPUDirectLevel(t *testing.T) {
	host := &topo.Topology{}
	for _, gpu := range []string{locatedGPU{}.PCI(), "0000:23:00.0"} {
		path := []string{"bridge of " + gpu, "switch"}
		host.GPUs = append(host.GPUs, topo.PCIDevice{Address: gpu, Path: path})
		host.Ports = append(host.Ports, topo.Port{Device: "NIC of " + gpu, PCI: topo.PCIDevice{Path: path}})
	}

	tr := &verbsTransport{cfg: topo.Settings{GPUDirectLevel: topo.DistancePXB}, topology: host, ports: host.Ports, gpus: &gpuTests{}}
	tr.id.Logger = slog.New(slog.DiscardHandler)

	wantErrByRank := []string{
		0: "does not implement reduce.Device", // this NIC is near enough, so the next step fails instead
		1: "RINGO_NET_GDR_LEVEL=NODE",         // this one is below another host bridge
	}
	for rank, wantErr := range wantErrByRank {
		tr.AssignNIC(make([]extension.Affinity, 2), rank)

		_, err := tr.Register(mem.At(locatedGPU{}, 1<<20, 64))
		require.ErrorIs(t, err, transport.ErrNotSupported)
		require.ErrorContains(t, err, wantErr)
	}
}
