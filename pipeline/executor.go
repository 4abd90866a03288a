package pipeline

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// An executor provides a flow with scratch buffers and with queues for reductions and copies. It
// hides from the loop whether they belong to the CPU or a device. There are four kinds:
//
//	                buffers  scratch, reductions   bounce buffers
//	host            host     host                  host
//	GPUDirectRDMA   device   device                device, or host where a NIC needs it
//	HostStaging     device   device                host
//	HostReduction   device   host                  host
type executor struct {
	device         reduce.Device // holds the scratch buffers and the job's buffers; nil if the host reduces
	path           job.GPUPath   // if device is set
	hostReduction  bool          // buffers are on a device, scratch buffers on the host
	loggedFallback bool          // see devices.logFallback

	scratchBufs staging.ScratchBufs
	capacity    int        // limit in bytes for scratch buffers
	bounces     *bounceSet // for unregistered memory
	hostBounces *bounceSet // for connections whose NIC cannot access the device; nil without one

	work   *staging.Queue   // reductions
	out    *staging.Queue   // copies out of the job's buffers, and into bounce buffers
	in     *staging.Queue   // copies into the job's buffers, and out of bounce buffers
	local  *staging.Queue   // copies of messages between local ranks
	queues []*staging.Queue // all four; see listQueues
}

// maxBatch is the number of bytes after which work on a device reports its completion, even if more has
// been enqueued. On an H200, a copy of this size over PCIe takes 85 µs, and an event adds about 2 µs.
const maxBatch = 4 << 20

// errNoDeviceMemory indicates that an on-device executor could not allocate a flow's scratch buffers.
var errNoDeviceMemory = errors.New("cannot allocate scratch buffers")

// newHostExecutor returns an executor that works on the CPU.
func newHostExecutor(tr transport.Transport, pool *mempool.Pool, tracer *record.Tracer) *executor {
	alloc := withHeadroom(staging.PoolAllocator(tr, pool), pool)
	e := newCPUExecutor(tracer)
	e.scratchBufs.Alloc = alloc
	e.capacity = scratchCapacity(pool.Stats().Limit)
	e.bounces = newBounceSet(alloc)
	return e
}

// newCPUExecutor returns an executor that works on the CPU and has no memory of its own.
func newCPUExecutor(tracer *record.Tracer) *executor {
	e := &executor{
		work:  staging.NewCPUQueue(tracer, observe.Reducing),
		out:   staging.NewCPUQueue(tracer, observe.Copying),
		in:    staging.NewCPUQueue(tracer, observe.Copying),
		local: staging.NewCPUQueue(tracer, observe.Fetching),
	}
	e.listQueues()
	return e
}

// withHeadroom returns an allocator like alloc that leaves a twelfth of the pool free for the buffers of steps
// and fingerprints. A flow can run with fewer scratch buffers or bounce buffers, but a call fails if it cannot
// get those other buffers.
func withHeadroom(alloc staging.Allocator, pool *mempool.Pool) staging.Allocator {
	return func(bytes int) (staging.Block, error) {
		stats := pool.Stats()
		headroom := stats.Limit / 12
		if stats.InUse+bytes > stats.Limit-headroom {
			return staging.Block{}, fmt.Errorf("pipeline: allocate %d bytes of scratch memory: %w; lower SubChunk",
				bytes, mempool.ErrPoolExhausted)
		}
		return alloc(bytes)
	}
}

// openQueues creates the queues of an on-device executor. After an error, the caller must close e.
func (e *executor) openQueues(tracer *record.Tracer) error {
	var err error
	if e.work, err = staging.NewQueue(e.device, tracer, observe.Reducing, false); err != nil {
		return err
	}
	if e.out, err = staging.NewQueue(e.device, tracer, observe.Copying, false); err != nil {
		return err
	}
	if e.local, err = staging.NewQueue(e.device, tracer, observe.Fetching, false); err != nil {
		return err
	}
	// in has the same trace stage as out, so it is marked as the second queue of that stage.
	if e.in, err = staging.NewQueue(e.device, tracer, observe.Copying, true); err != nil {
		return err
	}
	e.listQueues()

	// The queue e.local has no MaxBatch, because the copies of one of its batches run concurrently.
	e.work.MaxBatch = maxBatch
	e.out.MaxBatch = maxBatch
	e.in.MaxBatch = maxBatch
	return nil
}

// listQueues sets e.queues, in the order in which the loop polls them.
func (e *executor) listQueues() { e.queues = []*staging.Queue{e.work, e.in, e.out, e.local} }

// busy reports whether any queue has pending work.
func (e *executor) busy() bool { return slices.ContainsFunc(e.queues, (*staging.Queue).Busy) }

// canAccess reports whether e's reductions and conversions can use m.
func (e *executor) canAccess(m mem.Memory) bool {
	memoryOnDevice := m.Kind() == mem.OnDevice
	worksOnDevice := e.device != nil
	return memoryOnDevice == worksOnDevice
}

// receivesOnDevice reports whether the transport may write to device memory during j. Such writes must be
// flushed before the GPU reads them. They can occur even with HostStaging: if that is only a fallback, the
// result may still be registered with the transport.
func (e *executor) receivesOnDevice(j *job.Job) bool {
	if e.device == nil {
		return false
	}
	resultIsRegistered := j.Result.Region != nil && !staging.IsUnregistered(j.Result.Region)
	return e.path == job.GPUDirectRDMA || resultIsRegistered
}

// resetScratchBufs provides want scratch buffers of size bytes. If the pool is exhausted, it frees the
// bounce buffers, which accumulate as collectives use more peers, and tries again. The flow that is
// starting allocates its own bounce buffers afterwards.
func (e *executor) resetScratchBufs(size, want int) error {
	err := e.scratchBufs.Reset(size, want)
	if !errors.Is(err, mempool.ErrPoolExhausted) {
		return err
	}

	if err := e.bounces.free(); err != nil {
		return err
	}
	return e.scratchBufs.Reset(size, want)
}

// hasUnregisteredScratch reports whether there are scratch buffers that the transport cannot access.
func (e *executor) hasUnregisteredScratch() bool {
	for _, block := range e.scratchBufs.Blocks() {
		if staging.IsUnregistered(block.Region) {
			return true
		}
	}
	return false
}

// reserveBounces gives each new channel one bounce buffer of size bytes, as far as memory allows.
func (e *executor) reserveBounces(size int, channels ...endpoint) {
	for _, c := range channels {
		if err := e.bounces.of(c).Reset(size, 1); err != nil {
			return // the remaining channels register on demand
		}
	}
}

// allocError wraps an on-device executor's allocation error so that the caller can fall back.
func (e *executor) allocError(err error) error {
	if e.device == nil {
		return err
	}
	return fmt.Errorf("%w: %w", errNoDeviceMemory, err)
}

// stop stops all queues. Those that openQueues failed to create are nil, which Stop allows.
func (e *executor) stop() error {
	return errors.Join(e.work.Stop(), e.out.Stop(), e.in.Stop(), e.local.Stop())
}

// close releases the scratch memory, after stopping the queues that might still access it.
func (e *executor) close() error {
	return errors.Join(e.stop(), e.bounces.free(), e.hostBounces.free(), e.scratchBufs.Close())
}
