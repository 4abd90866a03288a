package intranode

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Headers show which local ranks have device buffers. If all do and the devices have peer access,
// the program runs directly on device memory. Otherwise the ranks with device buffers stage them in
// host memory and all ranks run the job again.

// Devices gives a Node access to device queues.
type Devices interface {
	// DeviceOf returns the device that holds j's buffers, and its queue for intra-node work.
	DeviceOf(j *job.Job) (reduce.Device, *staging.Queue, error)
	// Prepare allocates everything that j's flows need to run on d. It returns
	// errors.ErrUnsupported if they cannot run there.
	Prepare(j *job.Job, d reduce.Device) error
}

// deviceSegment is the segment number in the handle of a device buffer.
const deviceSegment = ^uint64(0)

const (
	// minOnDeviceSize is the smallest input in bytes that stays on the devices. Importing a peer's
	// memory takes about as long as copying this much to the host and back.
	minOnDeviceSize = 1 << 20
	// The eager buffer holds the length-prefixed IPC handles of the source and the result, followed
	// by a flag that is set once the rank has imported its peers' buffers.
	exportStride   = 256
	importedOffset = 2 * exportStride
)

// devices is the device-related state of a Node.
type devices struct {
	Devices
	host           *staging.Queue
	imports        map[string]imported // by IPC handle
	loggedFallback bool
}

// imported is a peer's device buffer mapped into this process.
type imported struct {
	m     mem.Memory
	close func() error
}

// deviceHandles writes the IPC handles of the job's device buffers to the eager buffer and returns
// the handles for the header.
func (n *Node) deviceHandles() (handles, error) {
	j := n.op.Job
	d, _, err := n.devices.DeviceOf(j)
	if err != nil {
		return handles{}, err
	}
	if !n.peerAccess.retained {
		n.peerAccess.since = n.counters.headers // peers may import once the header is published
	}
	buf := n.eagerBuffer(n.localRank)
	for i, b := range []*job.Buffer{&j.Source, &j.Result} {
		name, err := []byte(nil), error(nil)
		if b.Region != nil && b.OnDeviceOrNil() && j.MaxSourceLen >= minOnDeviceSize {
			name, err = d.Export(b.Region.Memory()) // whole region: later jobs may use other parts
		}
		if err != nil || len(name) > reduce.MaxHandleSize {
			n.logFallback(err)
			name = nil
		}
		buf[i*exportStride] = byte(len(name))
		copy(buf[i*exportStride+1:], name)
	}
	buf[importedOffset] = 0
	return handles{handle{deviceSegment, uint64(j.Source.Off)}, handle{deviceSegment, uint64(j.Result.Off)}}, nil
}

// countOnDevice returns the number of ranks with device buffers.
func (n *Node) countOnDevice() (count int) {
	for i := range n.members {
		if n.members[i].source.segment == deviceSegment {
			count++
		}
	}
	return count
}

// logFallback logs the first unexpected error that forces staging through the host.
func (n *Node) logFallback(err error) {
	if err != nil && err != errors.ErrUnsupported && !n.devices.loggedFallback {
		n.devices.loggedFallback = true
		n.Logger.Info("intra-node device transfers are staged through host memory", "err", err)
	}
}

// tryOnDevices sets up the operation to run on device memory. It returns false on all ranks if the
// input is small, or any rank has host buffers, lacks peer access or cannot reduce on its device.
func (n *Node) tryOnDevices(ctx context.Context) (bool, error) {
	j := n.op.Job
	if n.countOnDevice() < len(n.Ranks) || j.MaxSourceLen < minOnDeviceSize {
		return false, n.closeImports() // the previous job may have retained imports
	}
	d, queue, err := n.devices.DeviceOf(j)
	if err == nil {
		err = n.devices.Prepare(j, d)
	}
	if err == nil {
		err = n.importBuffers(d)
	}
	if err == nil {
		n.eagerBuffer(n.localRank)[importedOffset] = 1
	}
	n.logFallback(err)
	n.peerAccess.retained = j.Continues
	n.signal(1)
	if err := n.waitAllSignals(ctx, 1); err != nil {
		return false, err
	}
	n.counters.signals++
	for i := range n.segments {
		if n.eagerBuffer(i)[importedOffset] == 0 {
			return false, n.closeImports()
		}
	}
	n.op.partition, n.op.mode, n.op.eager, n.op.queue = newPartition(j, 0), zeroCopy, false, queue
	n.setProgram(pullProgram(j)) // never write to a peer's buffer: the peer may have aborted
	return true, nil
}

// OnDevices reports whether the current operation runs on device memory. n may be nil.
func (n *Node) OnDevices() bool { return n != nil && n.op.queue != n.devices.host }

// closeImports unmaps the peers' device buffers and publishes their release.
func (n *Node) closeImports() error {
	var errs []error
	for name, b := range n.devices.imports {
		errs = append(errs, b.close())
		delete(n.devices.imports, name)
	}
	n.peerAccess.retained = false
	n.release()
	return errors.Join(errs...)
}

// importBuffers makes every buffer that this rank reads accessible to d.
func (n *Node) importBuffers(d reduce.Device) (err error) {
	l := &n.op.Layout
	for i, rank := range n.Ranks {
		m := &n.members[i]
		if l.HasSource(rank) {
			if m.src, err = n.importBuffer(d, i, 0, m.source.offset, l.SourceLen(rank)); err != nil {
				return err
			}
		}
		if n.needsResult(rank) {
			if m.dst, err = n.importBuffer(d, i, 1, m.result.offset, l.ResultLen(rank)); err != nil {
				return err
			}
		}
	}
	return nil
}

// importBuffer returns a range of the source (which = 0) or result (which = 1) of local rank i.
func (n *Node) importBuffer(d reduce.Device, i, which int, off uint64, bytes int) (mem.Memory, error) {
	buf := n.eagerBuffer(i)[which*exportStride:]
	name := string(buf[1:][:buf[0]])
	switch {
	case bytes == 0:
		return mem.Memory{}, nil
	case name == "":
		return mem.Memory{}, errors.ErrUnsupported // host memory, or the export failed
	case i == n.localRank:
		return []*job.Buffer{&n.op.Source, &n.op.Result}[which].Memory(0, bytes), nil
	}
	b, ok := n.devices.imports[name]
	if !ok {
		// If the peer aborts concurrently, either this rank sees its release here, or the peer sees
		// this rank's header and waits in Revoke.
		if atomic.LoadUint64(n.segments[i].released) >= n.counters.headers {
			return mem.Memory{}, errors.ErrUnsupported
		}
		var err error
		if b.m, b.close, err = d.Import([]byte(name)); err != nil {
			return mem.Memory{}, err
		}
		n.devices.imports[name] = b
	}
	return b.m.Slice(int(off), bytes), nil
}

// syncBeforeSignal waits for pending device work. Before the last signal it also closes the
// imports, because their owners may then free them.
func (n *Node) syncBeforeSignal(ctx context.Context, signal int) error {
	if !n.OnDevices() {
		return nil
	}
	if err := n.Sync(ctx); err != nil {
		return err
	}
	if signal == n.op.program.Signals-1 && !n.op.Continues {
		return n.closeImports()
	}
	return nil
}

// Sync waits for the pending device work of the current operation.
func (n *Node) Sync(ctx context.Context) error {
	if !n.OnDevices() {
		return nil
	}
	if err := n.op.queue.Flush(staging.NoID); err != nil {
		return err
	}
	return n.op.queue.Sync(ctx, n.control)
}
