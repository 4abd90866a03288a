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
	// onDeviceMin is the size in bytes from which a message stays on the devices. Opening a peer's memory takes about as long as
	// copying this much to the host and back.
	onDeviceMin = 1 << 20
	// What a rank puts beside its line: the exported names of source and result, each behind its length, and whether it could import
	// the others'.
	nameAt = 256
	ableAt = 2 * nameAt
)

// devices are this rank's means to work there.
type devices struct {
	Devices
	host    *staging.Queue
	imports map[string]imported // others' buffers, by name
	told    bool                // why there are none
}

// imported is a buffer of another rank.
type imported struct {
	m    mem.Memory
	done func() error
}

// deviceHandles are those of a rank whose job is on a device. The names of its buffers go beside the line.
func (n *Node) deviceHandles() (handles, error) {
	j := n.run.Job
	d, _, err := n.devices.DeviceOf(j)
	if err != nil {
		return handles{}, err
	}
	if !n.lending.more {
		n.lending.since = n.count.lines // from when the line is out, others may open what it names
	}
	beside := n.besideOf(n.me)
	for i, b := range []*job.Buffer{&j.Source, &j.Result} {
		name, err := []byte(nil), error(nil)
		if b.Region != nil && b.IsOn() && j.Published >= onDeviceMin {
			name, err = d.Export(b.Region.Memory()) // all of it, for when the job has more runs
		}
		if err != nil || len(name) > reduce.MaxHandleSize {
			n.apart(err)
			name = nil
		}
		beside[i*nameAt] = byte(len(name))
		copy(beside[i*nameAt+1:], name)
	}
	beside[ableAt] = 0
	return handles{handle{deviceSegment, uint64(j.Source.Off)}, handle{deviceSegment, uint64(j.Result.Off)}}, nil
}

// onDevices counts the ranks whose buffers are on a device.
func (n *Node) onDevices() (count int) {
	for i := range n.members {
		if n.members[i].source.segment == deviceSegment {
			count++
		}
	}
	return count
}

// apart says once why buffers do not stay on the devices, if this rank knows.
func (n *Node) apart(err error) {
	if err != nil && err != errors.ErrUnsupported && !n.devices.told {
		n.devices.told = true
		n.Log.Info("messages between devices of this machine pass through the host", "because", err)
	}
}

// stay has the operation run on the devices, unless a rank cannot: its buffers are on the host, or its device does not address the
// others' memory, or does not add.
func (n *Node) stay(ctx context.Context) (bool, error) {
	j := n.run.Job
	if n.onDevices() < len(n.Ranks) || j.Published < onDeviceMin {
		return false, n.letGo() // of what the run before, on another part, may have used
	}
	d, queue, err := n.devices.DeviceOf(j)
	if err == nil {
		err = n.devices.Prepare(j, d)
	}
	if err == nil {
		err = n.open(d)
	}
	if err == nil {
		n.besideOf(n.me)[ableAt] = 1
	}
	n.apart(err)
	n.lending.more = j.More
	n.signal(1)
	if err := n.awaitAll(ctx, 1); err != nil {
		return false, err
	}
	n.count.signals++
	for i := range n.segments {
		if n.besideOf(i)[ableAt] == 0 {
			return false, n.letGo()
		}
	}
	n.run.cut, n.run.mode, n.run.beside, n.run.queue = newCut(j, 0), addressed, false, queue
	n.use(pulling(j)) // ranks write to their own buffers only, also when one gives up
	return true, nil
}

// OnDevices reports whether the running operation stays on devices.
func (n *Node) OnDevices() bool { return n != nil && n.run.queue != n.devices.host }

// letGo ends the use of the others' buffers, and says so.
func (n *Node) letGo() error {
	var errs []error
	for name, b := range n.devices.imports {
		errs = append(errs, b.done())
		delete(n.devices.imports, name)
	}
	n.lending.more = false
	n.release()
	return errors.Join(errs...)
}

// open makes all buffers that this rank reads ones that its device addresses.
func (n *Node) open(d reduce.Device) (err error) {
	l := &n.run.Layout
	for i, rank := range n.Ranks {
		m := &n.members[i]
		if l.HasSource(rank) {
			if m.src, err = n.import1(d, i, 0, m.source.offset, l.SourceLen(rank)); err != nil {
				return err
			}
		}
		if n.needsResult(rank) {
			if m.dst, err = n.import1(d, i, 1, m.result.offset, l.ResultLen(rank)); err != nil {
				return err
			}
		}
	}
	return nil
}

// import1 is n bytes from off on of the source (0) or result (1) of the rank at i.
func (n *Node) import1(d reduce.Device, i, which int, off uint64, bytes int) (mem.Memory, error) {
	beside := n.besideOf(i)[which*nameAt:]
	name := string(beside[1:][:beside[0]])
	switch {
	case bytes == 0:
		return mem.Memory{}, nil
	case name == "":
		return mem.Memory{}, errors.ErrUnsupported // it is on the host, or nobody can have it
	case i == n.me:
		return []*job.Buffer{&n.run.Source, &n.run.Result}[which].Memory(0, bytes), nil
	}
	b, ok := n.devices.imports[name]
	if !ok {
		// Either this rank sees that the other has given the operation up, or that one sees this rank's line, and waits in Retrieve.
		if atomic.LoadUint64(n.segments[i].released) >= n.count.lines {
			return mem.Memory{}, errors.ErrUnsupported
		}
		var err error
		if b.m, b.done, err = d.Import([]byte(name)); err != nil {
			return mem.Memory{}, err
		}
		n.devices.imports[name] = b
	}
	return b.m.Slice(int(off), bytes), nil
}

// settle waits until a device has done what was posted, before this rank gives a signal. After the last one owners may free their buffers.
func (n *Node) settle(ctx context.Context, signal int) error {
	if !n.OnDevices() {
		return nil
	}
	if err := n.Settle(ctx); err != nil {
		return err
	}
	if signal == n.run.program.Signals-1 && !n.run.More {
		return n.letGo()
	}
	return nil
}

// Settle waits until the running operation's device has done what was posted.
func (n *Node) Settle(ctx context.Context) error {
	if !n.OnDevices() {
		return nil
	}
	if err := n.run.queue.Flush(staging.None); err != nil {
		return err
	}
	return n.run.queue.Settle(ctx, n.stop)
}
