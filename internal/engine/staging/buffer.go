package staging

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// A Buffer is host memory that substitutes for a job's buffers when the CPU or local ranks cannot
// access them. It grows to fit the largest job.
type Buffer struct {
	tr      transport.Transport
	shm     transport.SharedMemory // nil to use non-shared memory
	memory  mem.Memory
	region  transport.MemoryRegion // registration with tr
	shared  transport.MemoryRegion // registration with shm
	cleanup []func() error         // run in reverse order by Close
	pinned  bool                   // pinned for device copies
	job     job.Job                // latest result of Stage
}

// NewBuffer returns an empty Buffer that allocates from shm if shm is non-nil.
func NewBuffer(tr transport.Transport, shm transport.SharedMemory) *Buffer {
	return &Buffer{tr: tr, shm: shm}
}

// Stage returns a copy of j that uses the staging memory, in place if the collective allows it. It
// copies no data. If d is non-nil, the memory is pinned for d. The returned job is valid until the
// next call.
func (s *Buffer) Stage(j *job.Job, d reduce.Device) (*job.Job, error) {
	l, me := &j.Layout, j.Rank()
	source, result := 0, 0 // byte offsets
	switch {
	case l.Collective.HasPairBlocks():
		result = (l.SourceLen(me) + 63) &^ 63
	case l.Collective.HasBlocks():
		from, _ := l.Source(me, me)
		to, _ := l.Result(me, me)
		source, result = max(0, to-from), max(0, from-to)
	}
	if err := s.grow(max(source+l.SourceLen(me), result+l.ResultLen(me))); err != nil {
		return nil, err
	}
	if err := s.pin(d); err != nil {
		return nil, err
	}
	s.job = *j
	k := &s.job
	k.Source, k.Result = job.Buffer{Region: s.region, Off: source, Shared: s.shared}, job.Buffer{Region: s.region, Off: result, Shared: s.shared}
	k.OnDevice, k.WaitEvent, k.DoneEvent = false, nil, nil
	return k, nil
}

// CopyIn enqueues a copy of j's source to its staged job k.
func CopyIn(q *Queue, j, k *job.Job) error {
	n := j.Layout.SourceLen(j.Rank())
	return q.Copy(NoID, k.Source.Memory(0, n), j.Source.Memory(0, n))
}

// CopyOut enqueues a copy of the staged job k's result to j.
func CopyOut(q *Queue, j, k *job.Job) error {
	n := j.Layout.ResultLen(j.Rank())
	return q.Copy(NoID, j.Result.Memory(0, n), k.Result.Memory(0, n))
}

// grow makes the memory at least n bytes long.
func (s *Buffer) grow(n int) error {
	if s.memory.Len() >= n && s.region != nil {
		return nil
	}
	if err := s.Close(); err != nil {
		return err
	}
	if s.shm != nil {
		alloc, err := s.shm.Alloc(max(n, 1))
		if err != nil {
			return fmt.Errorf("staging: allocate shared staging buffer: %w", err)
		}
		s.cleanup = append(s.cleanup, alloc.Close)
		region, err := s.shm.Share(alloc)
		if err != nil {
			return err
		}
		s.shared, s.memory = region, region.Memory()
		s.cleanup = append(s.cleanup, region.Close)
	} else {
		block, err := mem.AllocWith(max(n, 1), mem.AllocOptions{HugePages: true})
		if err != nil {
			return err
		}
		s.memory = block.Memory()
		s.cleanup = append(s.cleanup, block.Close)
	}
	region, _, err := TryRegister(s.tr, s.memory)
	if err != nil {
		return err
	}
	s.region = region
	s.cleanup = append(s.cleanup, region.Close)
	return nil
}

// pin pins the memory through d, which makes it usable by all devices. It does nothing if d is nil.
func (s *Buffer) pin(d reduce.Device) error {
	if d == nil || s.pinned {
		return nil
	}
	unpin, err := d.RegisterHost(s.memory)
	if err != nil {
		return err
	}
	s.pinned = true
	s.cleanup = append(s.cleanup, unpin)
	return nil
}

// Close releases the memory. No request or device work may be pending on it.
func (s *Buffer) Close() error {
	var errs []error
	for _, cleanup := range slices.Backward(s.cleanup) {
		errs = append(errs, cleanup())
	}
	s.cleanup, s.memory, s.region, s.shared = nil, mem.Memory{}, nil, nil
	s.pinned = false
	return errors.Join(errs...)
}
