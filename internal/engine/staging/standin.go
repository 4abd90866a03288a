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

// Buffer is memory of the host that takes the place of a job's buffers, where something does not reach those: the processor, or
// others of the machine. It grows to the longest job.
type Buffer struct {
	tr      transport.Transport
	shm     transport.SharedMemory // nil: the memory is this rank's alone
	memory  mem.Memory
	region  transport.MemoryRegion // of messages
	shared  transport.MemoryRegion // of share
	cleanup []func() error         // what gives it back, last first
	pinned  bool                   // for the copies of devices
	job     job.Job                // what For returned last
}

// NewBuffer makes one without memory.
func NewBuffer(tr transport.Transport, shm transport.SharedMemory) *Buffer {
	return &Buffer{tr: tr, shm: shm}
}

// Stage makes the job that stands for j. It runs in place where j's collective can. With a device, the memory is prepared for its
// copies. Nothing is copied yet. The job is valid until the next.
func (s *Buffer) Stage(j *job.Job, d reduce.Device) (*job.Job, error) {
	l, me := &j.Layout, j.Rank()
	source, result := 0, 0 // where they begin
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

// CopyIn posts the copy of j's source to k, which stands for it, and CopyOut that of the result back.
func CopyIn(q *Queue, j, k *job.Job) error {
	n := j.Layout.SourceLen(j.Rank())
	return q.Copy(NoID, k.Source.Memory(0, n), j.Source.Memory(0, n))
}

// CopyOut posts the copy of k's result to j, for which it stands.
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
			return fmt.Errorf("pipeline: shared memory in place of a private buffer: %w", err)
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

// pin prepares the memory for the copies of all devices, of which d is one; nil is none.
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

// Close gives the memory back. All that was posted on it has ended.
func (s *Buffer) Close() error {
	var errs []error
	for _, cleanup := range slices.Backward(s.cleanup) {
		errs = append(errs, cleanup())
	}
	s.cleanup, s.memory, s.region, s.shared = nil, mem.Memory{}, nil, nil
	s.pinned = false
	return errors.Join(errs...)
}
