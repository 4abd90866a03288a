//go:build linux && cgo

package verbs

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// patternSize is the size in bytes of a test pattern. It spans several packets and pages.
const patternSize = 16 << 10

// A loopback runs the pattern test, which checks that one NIC can read and write the memory of one GPU. A
// successful registration does not prove that. With PCIe ACS or an IOMMU, the registration can succeed while
// the NIC's accesses then fail or reach the wrong memory.
//
// The test connects two QPs of the same NIC to each other. Through them, the NIC copies random bytes from the
// GPU to the host and from the host to the GPU, and the test compares what arrives. The QPs belong to a
// device context of their own, so neither their errors nor their asynchronous events affect a connection.
type loopback struct {
	cfg         topo.Settings
	peerTimeout time.Duration
	topology    *topo.Topology
	gpu         reduce.Device

	rail             rail // without watchers
	cq               *ibv.CQ
	sender, receiver *ibv.QP
	stream           reduce.Stream

	pattern, result, notification buffer // in host memory
	onGPU                         buffer

	releases []func() error // run in reverse order by close
}

// A buffer is memory that is registered for a loopback.
type buffer struct {
	mem.Memory
	mr *ibv.MR
}

// testGPUDirect tests the NIC of p with gpu. It returns a *transport.GPUDirectError if the NIC must not
// access the GPU, and any other error if the GPU has failed or ctx is done.
func testGPUDirect(ctx context.Context, cfg topo.Settings, peerTimeout time.Duration, topology *topo.Topology,
	p topo.Port, gpu reduce.Device,
) error {
	l := &loopback{cfg: cfg, peerTimeout: peerTimeout, topology: topology, gpu: gpu, rail: rail{port: p}}
	err := l.run(ctx)
	closeErr := l.close()

	switch {
	case err == nil:
		return closeErr
	case ctx.Err() != nil: // a write may have failed only for that reason
		return context.Cause(ctx)
	default:
		return err
	}
}

func (l *loopback) run(ctx context.Context) error {
	if err := l.openDevice(); err != nil {
		return l.untestable(err)
	}
	if err := l.openGPU(); err != nil {
		return err
	}
	if err := l.connect(); err != nil {
		return l.untestable(err)
	}

	// First write from host memory to host memory. If even that fails, the port is at fault and not the GPU.
	l.newPattern()
	if err := l.write(ctx, l.result, l.pattern); err != nil {
		return l.untestable(err)
	}
	if !l.arrived() {
		return l.untestable(errWrongData)
	}

	if err := l.testRead(ctx); err != nil {
		return err
	}
	return l.testWrite(ctx)
}

var errWrongData = errors.New("it completed without an error, but the data is wrong")

// testRead tests the direction from the GPU to the NIC.
func (l *loopback) testRead(ctx context.Context) error {
	l.newPattern()
	if err := l.copy(l.onGPU, l.pattern); err != nil {
		return err
	}

	if err := l.write(ctx, l.result, l.onGPU); err != nil {
		return l.corrupt("read from", err)
	}
	if !l.arrived() {
		return l.corrupt("read from", errWrongData)
	}
	return nil
}

// testWrite tests the direction from the NIC to the GPU.
func (l *loopback) testWrite(ctx context.Context) error {
	l.newPattern()
	if err := l.write(ctx, l.onGPU, l.pattern); err != nil {
		return l.corrupt("write to", err)
	}

	if err := l.stream.Flush(reduce.ThisDevice); err != nil {
		return err
	}
	if err := l.copy(l.result, l.onGPU); err != nil {
		return err
	}
	if !l.arrived() {
		return l.corrupt("write to", errWrongData)
	}
	return nil
}

// newPattern fills l.pattern with random bytes, which no earlier contents of a buffer can match.
func (l *loopback) newPattern() { rand.Read(l.pattern.Bytes()) }

func (l *loopback) arrived() bool { return bytes.Equal(l.result.Bytes(), l.pattern.Bytes()) }

// copy copies src to dst without the NIC.
func (l *loopback) copy(dst, src buffer) error {
	if err := l.stream.Copy(dst.Memory, src.Memory); err != nil {
		return err
	}
	return reduce.Synchronize(l.stream)
}

// write transfers src to dst as a connection would: only the notification that follows the RDMA write
// guarantees that the data has arrived.
func (l *loopback) write(ctx context.Context, dst, src buffer) error {
	if err := l.receiver.PostRecv(0, l.notification.Address(), messageSize, l.notification.mr.LKey, 1); err != nil {
		return err
	}
	payload := ibv.WR{Local: uint64(src.Address()), Remote: uint64(dst.Address()), Length: patternSize, LKey: src.mr.LKey, RKey: dst.mr.RKey}
	notification := ibv.WR{Local: uint64(l.pattern.Address()), Length: messageSize, Send: true, Inline: true, Signaled: true}
	if err := l.sender.PostSend([]ibv.WR{payload, notification}); err != nil {
		return err
	}

	const sendAndReceive = 2
	return l.await(ctx, sendAndReceive)
}

// await waits for n successful work completions.
func (l *loopback) await(ctx context.Context, n int) error {
	// A QP normally reports an error within about the peer timeout. This longer limit is only for a NIC that
	// reports nothing.
	limit := 3 * l.peerTimeout / 2
	ctx, cancel := runclock.WithTimeout(ctx, limit, fmt.Errorf("it did not complete within %v", limit))
	defer cancel()

	// If the write fails, the receive may be flushed first. Keep polling for the write's more useful error.
	var flushed error
	var wcs [1]ibv.WC
	for n > 0 {
		polled, err := l.cq.Poll(wcs[:])
		switch wc := &wcs[0]; {
		case err != nil:
			return err
		case polled > 0 && wc.Status == statusFlushed:
			flushed = statusError(wc)
			n--
		case polled > 0 && wc.Status != statusSuccess:
			return statusError(wc)
		case polled > 0:
			n--
		case ctx.Err() != nil:
			return context.Cause(ctx)
		default:
			time.Sleep(extension.SpinDuration / 10)
		}
	}
	return flushed
}

// corrupt returns the error for a failed access to the GPU, which is "read from" or "write to".
func (l *loopback) corrupt(access string, err error) error {
	suspect, fix := l.suspect()
	return &transport.GPUDirectError{
		Cause:  string(cause.GPUDirectCorrupt),
		Detail: fmt.Sprintf("pattern test failed, probably because of %s: %v cannot %s %v: %v", suspect, l.rail.port, access, l.gpu, err),
		Fix:    fix,
	}
}

// suspect returns what is most likely to block the path between the NIC and the GPU, and the fix.
func (l *loopback) suspect() (suspect, fix string) {
	gpu := pciAddress(l.gpu)
	avoid := fmt.Sprintf("set RINGO_NET_GDR_LEVEL=%v to rule out this path, or RINGO_CROSS_NIC=1 if there are routes between the rails",
		l.topology.DefaultGPUDirectLevel(gpu))

	switch distance := l.topology.Distance(gpu, l.rail.port); {
	case distance == topo.DistanceSYS:
		return "the link between the CPU sockets", avoid
	case l.topology.OnGrace(gpu): // which needs its IOMMU
		return "the drivers or the firmware", "look for SMMU faults in the kernel log, and update the GPU and NIC drivers"
	case distance > topo.DistancePXB:
		return "a PCI host bridge or an IOMMU", "boot with iommu=pt; otherwise " + avoid
	default:
		return "PCIe ACS or an IOMMU",
			"disable ACS on the PCI switches between the GPU and the NIC, and disable the IOMMU or boot with iommu=pt"
	}
}

// untestable returns the error for a failure that does not involve the GPU.
func (l *loopback) untestable(err error) error {
	return &transport.GPUDirectError{
		Cause:  string(cause.GPUDirectUnknown),
		Detail: fmt.Sprintf("cannot run the pattern test: an RDMA write from %v to itself failed in host memory: %v", l.rail.port, err),
		Fix:    "check the port and ulimit -l, and allow loopback traffic on the NIC",
	}
}

// openDevice opens the NIC and registers the buffers in host memory.
func (l *loopback) openDevice() error {
	r := &l.rail
	l.releaseLater(r.close)
	if err := r.openDevice(); err != nil {
		return err
	}

	block, err := mem.Alloc(2*patternSize + messageSize)
	if err != nil {
		return err
	}
	l.releaseLater(block.Close)

	host := block.Memory()
	relaxed := !l.cfg.StrictOrdering
	if l.pattern, err = l.register(host.Slice(0, patternSize), relaxed); err != nil {
		return err
	}
	if l.result, err = l.register(host.Slice(patternSize, patternSize), relaxed); err != nil {
		return err
	}
	l.notification, err = l.register(host.Slice(2*patternSize, messageSize), false) // see recvBuffers.open
	return err
}

// openGPU allocates and registers the buffer on the GPU.
func (l *loopback) openGPU() error {
	m, err := l.gpu.Alloc(patternSize)
	if err != nil {
		return err
	}
	l.releaseLater(func() error { return l.gpu.Free(m) })

	l.stream, err = l.gpu.NewStream()
	if err != nil {
		return err
	}
	l.releaseLater(l.stream.Close)

	l.onGPU, err = l.register(m, !l.cfg.StrictOrdering)
	if _, explained := errors.AsType[*transport.GPUDirectError](err); explained || err == nil {
		return err
	}
	return &transport.GPUDirectError{
		Cause:  string(cause.GPUDirectRefused),
		Detail: err.Error(),
		Fix:    "use NVIDIA's open kernel modules or run modprobe nvidia-peermem, or select another GPUPath",
	}
}

func (l *loopback) register(m mem.Memory, relaxed bool) (buffer, error) {
	mr, err := l.rail.register(m, relaxed, slog.New(slog.DiscardHandler))
	if err != nil {
		return buffer{}, err
	}
	l.releaseLater(mr.Close)
	return buffer{Memory: m, mr: mr}, nil
}

// connect creates the two QPs and connects them to each other.
func (l *loopback) connect() error {
	const queueSize = 4 // of each queue, with room for what write posts
	var err error
	l.cq, err = l.rail.device.CreateCQ(2*queueSize, l.rail.channel)
	if err != nil {
		return err
	}
	l.releaseLater(l.cq.Close)

	var qps [2]*ibv.QP
	for i := range qps {
		qps[i], err = l.rail.pd.CreateQP(l.cq, queueSize, queueSize, messageSize)
		if err != nil {
			return err
		}
		l.releaseLater(qps[i].Close)
		if err := qps[i].Init(l.rail.port.Number, l.rail.port.PKeyIndex); err != nil {
			return err
		}
	}
	l.sender = qps[0]
	l.receiver = qps[1]

	params, own, err := l.rail.localParams(&l.cfg, l.peerTimeout/2) // no network lies between the QPs
	if err != nil {
		return err
	}
	params.GID = own.gid
	params.LID = own.lid
	params.ReceivePSN = params.SendPSN
	for i, qp := range qps {
		params.DestQPNum = qps[1-i].Number
		if err := qp.Connect(&params); err != nil {
			return err
		}
	}
	return nil
}

func (l *loopback) releaseLater(release func() error) { l.releases = append(l.releases, release) }

// close releases all resources. The QPs go first, so that the NIC no longer accesses the buffers.
func (l *loopback) close() error {
	var errs []error
	for _, release := range slices.Backward(l.releases) {
		errs = append(errs, release())
	}
	return errors.Join(errs...)
}
