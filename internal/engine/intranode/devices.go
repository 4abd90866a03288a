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

// Ranks that share host memory may have their buffers on devices. They learn that from each other's lines. If all have, and the devices
// can address each other's memory, the program runs there, on memory that stays where it is: its work is posted to a device's queue.
// Otherwise those on a device copy their message to the host, and all run the job again.

// Devices is what a Node needs of whoever keeps the devices' queues.
type Devices interface {
	// DeviceOf is the device on which j's buffers are, and what work there is posted to.
	DeviceOf(j *job.Job) (reduce.Device, *staging.Queue, error)
	// Prepare makes all that j's messages need to run on the device's memory; errors.ErrUnsupported where they cannot.
	Prepare(j *job.Job, d reduce.Device) error
}

// deviceSegment, in a handle, says that the rank's buffers are on a device.
const deviceSegment = ^uint64(0)

const (
	// minOnDeviceSize is the size in bytes from which a message stays on the devices. Opening a peer's memory takes about as long as
	// copying this much to the host and back.
	minOnDeviceSize = 1 << 20
	// What a rank puts beside its line: the exported names of source and result, each behind its length, and whether it could import
	// the others'.
	exportStride   = 256
	importedOffset = 2 * exportStride
)

// devices are this rank's means to work there.
type devices struct {
	Devices
	host           *staging.Queue
	imports        map[string]imported // others' buffers, by name
	loggedFallback bool                // why there are none
}

// imported is a buffer of another rank.
type imported struct {
	m     mem.Memory
	close func() error
}

// deviceHandles are those of a rank whose job is on a device. The names of its buffers go beside the line.
func (n *Node) deviceHandles() (handles, error) {
	j := n.op.Job
	d, _, err := n.devices.DeviceOf(j)
	if err != nil {
		return handles{}, err
	}
	if !n.peerAccess.retained {
		n.peerAccess.since = n.counters.headers // from when the line is out, others may open what it names
	}
	buf := n.eagerBuffer(n.localRank)
	for i, b := range []*job.Buffer{&j.Source, &j.Result} {
		name, err := []byte(nil), error(nil)
		if b.Region != nil && b.OnDeviceOrNil() && j.MaxSourceLen >= minOnDeviceSize {
			name, err = d.Export(b.Region.Memory()) // all of it, for when the job has more runs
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

// countOnDevice counts the ranks whose buffers are on a device.
func (n *Node) countOnDevice() (count int) {
	for i := range n.members {
		if n.members[i].source.segment == deviceSegment {
			count++
		}
	}
	return count
}

// logFallback says once why buffers do not stay on the devices, if this rank knows.
func (n *Node) logFallback(err error) {
	if err != nil && err != errors.ErrUnsupported && !n.devices.loggedFallback {
		n.devices.loggedFallback = true
		n.Logger.Info("messages between devices of this machine pass through the host", "because", err)
	}
}

// tryOnDevices has the operation run on the devices, unless a rank cannot: its buffers are on the host, or its device does not address the
// others' memory, or does not add.
func (n *Node) tryOnDevices(ctx context.Context) (bool, error) {
	j := n.op.Job
	if n.countOnDevice() < len(n.Ranks) || j.MaxSourceLen < minOnDeviceSize {
		return false, n.closeImports() // of what the run before, on another part, may have used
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
	n.setProgram(pullProgram(j)) // ranks write to their own buffers only, also when one gives up
	return true, nil
}

// OnDevices reports whether the running operation stays on devices.
func (n *Node) OnDevices() bool { return n != nil && n.op.queue != n.devices.host }

// closeImports ends the use of the others' buffers, and says so.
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

// importBuffers makes all buffers that this rank reads ones that its device addresses.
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

// importBuffer is n bytes from off on of the source (0) or result (1) of the rank at i.
func (n *Node) importBuffer(d reduce.Device, i, which int, off uint64, bytes int) (mem.Memory, error) {
	buf := n.eagerBuffer(i)[which*exportStride:]
	name := string(buf[1:][:buf[0]])
	switch {
	case bytes == 0:
		return mem.Memory{}, nil
	case name == "":
		return mem.Memory{}, errors.ErrUnsupported // it is on the host, or nobody can have it
	case i == n.localRank:
		return []*job.Buffer{&n.op.Source, &n.op.Result}[which].Memory(0, bytes), nil
	}
	b, ok := n.devices.imports[name]
	if !ok {
		// Either this rank sees that the other has given the operation up, or that one sees this rank's line, and waits in Retrieve.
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

// syncBeforeSignal waits until a device has done what was posted, before this rank gives a signal. After the last one owners may free their buffers.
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

// Sync waits until the running operation's device has done what was posted.
func (n *Node) Sync(ctx context.Context) error {
	if !n.OnDevices() {
		return nil
	}
	if err := n.op.queue.Flush(staging.NoID); err != nil {
		return err
	}
	return n.op.queue.Sync(ctx, n.control)
}
