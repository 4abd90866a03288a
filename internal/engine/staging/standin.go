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

// StandIn is memory of the host that takes the place of a job's buffers, where something does not reach those: the processor, or
// others of the machine. It grows to the longest job.
type StandIn struct {
	tr     transport.Transport
	share  transport.Direct // nil: the memory is this rank's alone
	memory mem.Memory
	region transport.MemoryRegion // of messages
	shared transport.MemoryRegion // of share
	undo   []func() error         // what gives it back, last first
	locked bool                   // for the copies of devices
	job    job.Job                // what For returned last
}

// NewStandIn makes one without memory.
func NewStandIn(tr transport.Transport, share transport.Direct) *StandIn {
	return &StandIn{tr: tr, share: share}
}

// For makes the job that stands for j. It runs in place where j's collective can. With a device, the memory is prepared for its
// copies. Nothing is copied yet. The job is valid until the next.
func (s *StandIn) For(j *job.Job, d reduce.Device) (*job.Job, error) {
	l, me := &j.Layout, j.Rank()
	source, result := 0, 0 // where they begin
	switch {
	case l.Collective.Pairs():
		result = (l.SourceLen(me) + 63) &^ 63
	case l.Collective.Blocks():
		from, _ := l.Source(me, me)
		to, _ := l.Result(me, me)
		source, result = max(0, to-from), max(0, from-to)
	}
	if err := s.grow(max(source+l.SourceLen(me), result+l.ResultLen(me))); err != nil {
		return nil, err
	}
	if err := s.lock(d); err != nil {
		return nil, err
	}
	s.job = *j
	k := &s.job
	k.Source, k.Result = job.Buffer{Region: s.region, Off: source, Shared: s.shared}, job.Buffer{Region: s.region, Off: result, Shared: s.shared}
	k.OnDevice, k.After, k.Then = false, nil, nil
	return k, nil
}

// CopyIn posts the copy of j's source to k, which stands for it, and CopyOut that of the result back.
func CopyIn(q *Queue, j, k *job.Job) error {
	n := j.Layout.SourceLen(j.Rank())
	return q.Copy(None, k.Source.Memory(0, n), j.Source.Memory(0, n))
}

// CopyOut posts the copy of k's result to j, for which it stands.
func CopyOut(q *Queue, j, k *job.Job) error {
	n := j.Layout.ResultLen(j.Rank())
	return q.Copy(None, j.Result.Memory(0, n), k.Result.Memory(0, n))
}

// grow makes the memory at least n bytes long.
func (s *StandIn) grow(n int) error {
	if s.memory.Len() >= n && s.region != nil {
		return nil
	}
	if err := s.Close(); err != nil {
		return err
	}
	if s.share != nil {
		region, err := s.share.Alloc(max(n, 1))
		if err != nil {
			return fmt.Errorf("pipeline: shared memory in place of a private buffer: %w", err)
		}
		s.shared, s.memory = region, region.Memory()
		s.undo = append(s.undo, region.Close)
	} else {
		block, err := mem.AllocWith(max(n, 1), mem.AllocOptions{HugePages: true})
		if err != nil {
			return err
		}
		s.memory = block.Memory()
		s.undo = append(s.undo, block.Close)
	}
	region, _, err := RegisterIfAllowed(s.tr, s.memory)
	if err != nil {
		return err
	}
	s.region = region
	s.undo = append(s.undo, region.Close)
	return nil
}

// lock prepares the memory for the copies of all devices, of which d is one; nil is none.
func (s *StandIn) lock(d reduce.Device) error {
	if d == nil || s.locked {
		return nil
	}
	unlock, err := d.RegisterHost(s.memory)
	if err != nil {
		return err
	}
	s.locked = true
	s.undo = append(s.undo, unlock)
	return nil
}

// Close gives the memory back. All that was posted on it has ended.
func (s *StandIn) Close() error {
	var errs []error
	for _, undo := range slices.Backward(s.undo) {
		errs = append(errs, undo())
	}
	s.undo, s.memory, s.region, s.shared = nil, mem.Memory{}, nil, nil
	s.locked = false
	return errors.Join(errs...)
}
