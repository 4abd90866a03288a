//go:build cuda

package cuda

import (
	"fmt"
	"sync/atomic"
	"unsafe"

	"gorgonia.org/cu"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// stream is a queue of work on the device. Its owner posts; the device's thread does the
// rest.
type stream struct {
	d       *device
	marks   uint64 // the owner's
	reached atomic.Uint64
	failed  atomic.Pointer[error]

	// The thread's.
	s          cu.Stream
	pending    []mark
	freeEvents []cu.Event
}

// mark is an event behind what was posted before it.
type mark struct {
	event  cu.Event
	number uint64
}

func (d *device) NewStream() (reduce.Stream, error) {
	s := &stream{d: d}
	err := d.do("cuStreamCreate", func() (err error) {
		if s.s, err = cu.MakeStream(cu.NonBlocking); err == nil {
			d.streams = append(d.streams, s)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// post has the thread make a call that returns at once.
func (s *stream) post(call string, f func() error) {
	err := s.d.send(func() {
		if s.failed.Load() != nil {
			return
		}
		if s.flush(scopeOwner) {
			if err := f(); err != nil {
				s.fail(call, err)
			}
		}
	})
	if err != nil {
		s.fail(call, err)
	}
}

// flush makes what network cards have written visible, if it is not, and says whether that has
// not failed.
func (s *stream) flush(to scope) bool {
	if s.d.visible >= to {
		return true
	}
	err := flush(to)
	if err != nil {
		s.fail("cuFlushGPUDirectRDMAWrites", err)
	}
	return err == nil
}

func (s *stream) fail(call string, err error) {
	err = s.d.wrapError(call, err)
	s.failed.CompareAndSwap(nil, &err)
}

// Copy goes by where the two are. What is the host's on both sides is copied on the spot.
func (s *stream) Copy(dst, src mem.Memory) error {
	n := int64(dst.Len())
	switch {
	case src.Len() != dst.Len():
		return fmt.Errorf("%v: copy of %d bytes to %d", s.d, src.Len(), dst.Len())
	case n == 0:
	case dst.Kind() != mem.OnDevice && src.Kind() != mem.OnDevice:
		s.post("copy", func() error { copy(dst.Bytes(), src.Bytes()); return nil })
	case dst.Kind() != mem.OnDevice:
		s.post("cuMemcpyDtoHAsync", func() error {
			return cu.MemcpyDtoHAsync(unsafe.Pointer(unsafe.SliceData(dst.Bytes())), cu.DevicePtr(src.Address()), n, s.s)
		})
	case src.Kind() != mem.OnDevice:
		s.post("cuMemcpyHtoDAsync", func() error {
			return cu.MemcpyHtoDAsync(cu.DevicePtr(dst.Address()), unsafe.Pointer(unsafe.SliceData(src.Bytes())), n, s.s)
		})
	default:
		s.post("cuMemcpyDtoDAsync", func() error {
			return cu.MemcpyDtoDAsync(cu.DevicePtr(dst.Address()), cu.DevicePtr(src.Address()), n, s.s)
		})
	}
	return nil
}

func (s *stream) Mark() (uint64, error) {
	s.marks++
	n := s.marks
	s.post("cuEventRecord", func() (err error) {
		if !s.flush(scopeAllDevices) {
			return nil // it was reported
		}
		var e cu.Event
		if k := len(s.freeEvents); k > 0 {
			e, s.freeEvents = s.freeEvents[k-1], s.freeEvents[:k-1]
		} else if e, err = cu.MakeEvent(cu.DisableTiming); err != nil {
			return err
		}
		s.pending = append(s.pending, mark{e, n})
		return e.Record(s.s)
	})
	return n, nil
}

// Record returns when the driver knows of it: before that, others would not wait.
func (s *stream) Record(e reduce.Event) error {
	event, err := s.d.event(e)
	if err != nil {
		return err
	}
	err = s.d.do("cuEventRecord", func() error { return recordEvent(event, s.s) })
	if _, failed := s.Completed(); failed != nil { // the event would say that all was well
		return failed
	}
	return err
}

// poll takes account of the events that have come to pass, on the device's thread, and
// says whether others are awaited.
func (s *stream) poll() bool {
	for len(s.pending) > 0 && s.failed.Load() == nil {
		m := s.pending[0]
		err := m.event.Query()
		if err == cu.NotReady {
			return true
		}
		if err != nil {
			s.fail("cuEventQuery", err)
			return false
		}
		s.pending = append(s.pending[:0], s.pending[1:]...)
		s.freeEvents = append(s.freeEvents, m.event)
		s.reached.Store(m.number)
	}
	return false
}

func (s *stream) Completed() (uint64, error) {
	if err := s.failed.Load(); err != nil {
		return s.reached.Load(), *err
	}
	return s.reached.Load(), nil
}

func (s *stream) Close() error {
	return s.d.do("cuStreamDestroy", func() error {
		s.d.removeStream(s)
		_ = s.s.Synchronize() // its error has been reported
		for _, m := range s.pending {
			s.freeEvents = append(s.freeEvents, m.event)
		}
		for i := range s.freeEvents {
			_ = cu.DestroyEvent(&s.freeEvents[i])
		}
		err := s.s.Destroy()
		if s.failed.Load() != nil {
			return nil // of a device that failed nothing more can be had
		}
		return err
	})
}
