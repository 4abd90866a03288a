//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A rail holds the resources of one open port. It is guarded by verbsTransport.mu.
//
// Two goroutines, the watchers, wait for its events in the Go network poller. They must not take
// verbsTransport.mu, because stopWatchers waits for them while holding it.
type rail struct {
	port   topo.Port
	name   string // of port
	index  int    // in verbsTransport.ports
	maxCQE int    // the device's limit on the entries of a CQ

	device       *ibv.Device
	pd           *ibv.PD
	channel      *ibv.CompChannel
	cqs          []*sharedCQ
	cqWatcher    *fdWatcher // completion events
	eventWatcher *fdWatcher // asynchronous device events

	loggedFallback bool // that DMA-BUF is unavailable
}

// A sharedCQ is a completion queue that several connections use. It takes only as many connections as it has
// room for if all their WRs complete at once, so it cannot overflow.
type sharedCQ struct {
	*ibv.CQ
	free int // number of connections that it can still take
}

// The sizes of a rail's CQs, in entries. The first CQ serves 10 connections and each further one 41, if the
// device supports these sizes. A NIC adds one entry to the requested size, rounds up to a power of two and
// locks 64 bytes per entry. Each size is therefore one less than a power of two.
const (
	firstCQSize = 1<<13 - 1
	laterCQSize = 1<<15 - 1
	cqesPerConn = maxSendWR + numRecvBuffers
)

// openRail returns the rail of t.ports[index], which it opens on first use.
func (t *verbsTransport) openRail(index int) (*rail, error) {
	for _, r := range t.rails {
		if r.index == index {
			return r, nil
		}
	}

	r := &rail{port: t.ports[index], name: t.ports[index].String(), index: index}
	if err := r.open(t); err != nil {
		openErr := fmt.Errorf("RDMA device %v: %w", r.port, t.addMemlockHint(err, unknownSize))
		closeErr := r.close()
		return nil, errors.Join(openErr, closeErr)
	}
	t.rails = append(t.rails, r)
	return r, nil
}

// open creates the rail's resources and starts its watchers, which report to t. The caller must close
// the rail even if open fails.
func (r *rail) open(t *verbsTransport) error {
	if err := r.openDevice(); err != nil {
		return err
	}
	if _, err := r.availableCQ(); err != nil {
		return err
	}
	return r.startWatchers(t)
}

// openDevice creates the resources that precede the CQs.
func (r *rail) openDevice() error {
	var err error
	r.device, err = ibv.Open(r.port.Device)
	if err != nil {
		return err
	}
	r.maxCQE, err = r.device.MaxCQE()
	if err != nil {
		return err
	}
	r.pd, err = r.device.AllocPD()
	if err != nil {
		return err
	}

	r.channel, err = r.device.CreateCompChannel()
	return err
}

func (r *rail) startWatchers(t *verbsTransport) error {
	onCompletionEvent := func() error {
		err := r.channel.ConsumeEvent()
		t.control.Wake() // Sleep blocks on the control transport
		return err
	}
	onDeviceEvent := func() error {
		name, kind, portNumber, err := r.device.GetAsyncEvent()
		if err != nil {
			return err
		}
		t.handleEvent(r.port, name, kind, portNumber)
		return nil
	}

	var err error
	r.cqWatcher, err = watchFD(r.channel.FD, onCompletionEvent)
	if err != nil {
		return err
	}
	r.eventWatcher, err = watchFD(r.device.AsyncFD(), onDeviceEvent)
	return err
}

// stopWatchers stops the rail's goroutines and waits for them to exit.
func (r *rail) stopWatchers() {
	r.cqWatcher.stop()
	r.cqWatcher = nil
	r.eventWatcher.stop()
	r.eventWatcher = nil
}

// availableCQ returns a CQ that can take another connection, and creates one if necessary.
func (r *rail) availableCQ() (*sharedCQ, error) {
	for _, cq := range r.cqs {
		if cq.free > 0 {
			return cq, nil
		}
	}

	size := laterCQSize
	if len(r.cqs) == 0 {
		size = firstCQSize
	}
	size = min(size, r.maxCQE)
	size = max(size, cqesPerConn) // a smaller CQ could take no connection; let CreateCQ fail instead

	created, err := r.device.CreateCQ(size, r.channel)
	if err != nil {
		return nil, err
	}
	cq := &sharedCQ{CQ: created, free: size / cqesPerConn}
	r.cqs = append(r.cqs, cq)

	// Sleep may already have armed the other CQs, and would not notice a completion on this one.
	return cq, cq.Arm()
}

// localParams returns the local half of the parameters for a new QP, and its address without the QP number.
func (r *rail) localParams(cfg *topo.Settings, peerTimeout time.Duration) (ibv.ConnectParams, qpInfo, error) {
	// Look up the LID and the GID for each QP, because a link flap or a change of addresses can renumber
	// them.
	port := r.port
	attr, err := r.device.QueryPort(port.Number)
	if err == nil {
		err = port.RefreshGID(cfg.GIDIndex)
	}
	if err != nil {
		return ibv.ConnectParams{}, qpInfo{}, fmt.Errorf("RDMA device %v: %w", port, err)
	}

	params := ibv.ConnectParams{
		SendPSN:      rand.Uint32() & maxPSN,
		MTU:          attr.MTU,
		Port:         uint8(port.Number),
		GIDIndex:     uint8(port.GIDIndex),
		Global:       attr.Global,
		TrafficClass: cfg.TrafficClass,
		ServiceLevel: cfg.ServiceLevel,
		Timeout:      ackTimeout(peerTimeout),
		Retries:      retryCount,
	}
	address := qpInfo{psn: params.SendPSN, gid: port.GID.As16(), lid: attr.LID, mtu: uint8(attr.MTU)}
	return params, address, nil
}

// register creates an MR for m. relaxed requests PCIe relaxed ordering.
func (r *rail) register(m mem.Memory, relaxed bool, log *slog.Logger) (*ibv.MR, error) {
	if m.Kind() == mem.OnDevice {
		return r.registerDeviceMemory(m, relaxed, log)
	}
	return r.pd.Register(m.Address(), m.Len(), relaxed)
}

// registerDeviceMemory tries DMA-BUF first, and falls back to registration by address.
func (r *rail) registerDeviceMemory(m mem.Memory, relaxed bool, log *slog.Logger) (*ibv.MR, error) {
	exporter, ok := m.Device().(extension.DMABufExporter)
	if !ok {
		return nil, fmt.Errorf("%w: device %v cannot export its memory for RDMA", transport.ErrNotSupported, m.Device())
	}
	fd, offset, err := exporter.ExportDMABuf(m)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, &transport.GPUDirectError{
			Cause:  string(cause.GPUDirectAbsent),
			Detail: err.Error(),
			Fix:    "none is needed for GPUs without it, such as that of a DGX Spark",
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}

	dmabufErr := errors.New("no DMA-BUF available")
	if fd >= 0 {
		defer unix.Close(fd) // an MR holds its own reference to the DMA-BUF
		mr, err := r.pd.RegisterDMABUF(fd, offset, m.Len(), m.Address(), relaxed)
		if err == nil {
			return mr, nil
		}
		dmabufErr = err
	}

	mr, err := r.pd.Register(m.Address(), m.Len(), relaxed)
	if err != nil {
		return nil, fmt.Errorf("%w: %s cannot access the memory of %v: %w; registration by address: %w",
			transport.ErrNotSupported, r.port.Device, m.Device(), dmabufErr, err)
	}
	if !r.loggedFallback {
		r.loggedFallback = true
		log.Info("verbs: cannot use DMA-BUF, falling back to registration by address", "device", r.port.Device, "cause", dmabufErr)
	}
	return mr, nil
}

// close releases the rail's resources in reverse order of creation. Its QPs and MRs must be closed
// first.
func (r *rail) close() error {
	r.stopWatchers()

	var errs []error
	for _, cq := range r.cqs {
		errs = append(errs, cq.Close())
	}
	if r.channel != nil {
		errs = append(errs, r.channel.Close())
	}
	if r.pd != nil {
		errs = append(errs, r.pd.Close())
	}
	if r.device != nil {
		errs = append(errs, r.device.Close())
	}

	*r = rail{port: r.port, name: r.name} // leave no pointers to freed C memory
	return errors.Join(errs...)
}
