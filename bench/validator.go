package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Validator makes calls with data that changes every time, and checks every element. It is for rare
// faults, such as a read that overtakes a write, which [Run] would miss because it validates one call per
// row. The ranks do not synchronize between calls, since that would hide such faults.
//
// It is not safe for concurrent use.
type Validator struct {
	arena  *arena
	events *events // nil until a call needs them
	calls  uint64  // seeds the data
}

// A Trial describes one call of a [Validator]. It must be the same on all ranks.
type Trial struct {
	// Operation is a collective, in which reductions are sums, or "sendrecv".
	Operation Operation
	Type      reduce.Type
	// Size is the size of the larger buffer in bytes.
	Size int
	// Root is the root rank of a rooted collective.
	Root int
	// InPlace selects the in-place variant, if the operation has one.
	InPlace bool
	// Events passes a WaitEvent for input that the GPU is still writing, and reads the result as soon as a
	// DoneEvent completes. It requires a device from package cuda.
	Events bool
}

// shortPeriod is the period of a Validator's inputs. It is prime too, but much shorter than that of a
// benchmark, because each rank computes a period of all inputs for each of thousands of calls.
const shortPeriod = 1021

// NewValidator returns a Validator whose buffers are on device, or on the host if device is nil. They grow
// to the largest size in use. The caller must close it before the group.
func NewValidator(g Group, kind MemoryKind, device reduce.Device) (*Validator, error) {
	a, err := newArena(g, kind, device)
	if err != nil {
		return nil, err
	}
	return &Validator{arena: a}, nil
}

// Check makes one call. It returns a description of the wrong elements on this rank, or "" if there are none.
// All ranks must call it. After an error, the Validator can only be closed.
func (v *Validator) Check(ctx context.Context, t Trial) (mismatch string, err error) {
	c, err := v.newCall(t)
	if err != nil {
		return "", err
	}

	v.calls++
	inputs := pattern{typ: c.typ, op: c.op, ranks: c.ranks, seed: mix(v.calls)}
	ck := newChecker(inputs, shortPeriod)
	run := c.uploadAndRun
	if t.Events {
		run = func(ctx context.Context) error { return v.runWithEvents(ctx, c) }
	}

	res, err := ck.validate(ctx, c, run)
	if err != nil || res.wrong == 0 {
		return "", err
	}
	return fmt.Sprintf("%d of %d elements are wrong; %s", res.wrong, res.checked, res.first), nil
}

func (v *Validator) newCall(t Trial) (*call, error) {
	if _, err := parseOperation(string(t.Operation)); err != nil {
		return nil, err
	}
	if t.Operation.IsScenario() || t.Operation == Barrier {
		return nil, fmt.Errorf("bench: cannot validate %s, want a collective or sendrecv", t.Operation)
	}
	g := v.arena.group
	if t.Type.Size() == 0 || t.Size < 0 || t.Root < 0 || t.Root >= g.Size() {
		return nil, fmt.Errorf("bench: invalid type, size or root in %+v", t)
	}

	config := Config{Root: t.Root}
	p := config.newPoint(t.Operation, g.Size(), t.Type, reduce.Sum, t.Size)
	return newCall(g, v.arena, p, t.InPlace)
}

// runWithEvents is like c.uploadAndRun, but only events order the upload, the call and its end.
func (v *Validator) runWithEvents(ctx context.Context, c *call) error {
	if v.events == nil {
		v.events = &events{}
		if err := v.events.create(v.arena.device); err != nil {
			return err
		}
	}

	if err := v.events.startUpload(c.input, v.arena.stream); err != nil {
		return err
	}
	if err := c.group.Do(ctx, v.events.attach(c)); err != nil {
		return err
	}

	var pacer spinwait.Pacer
	for ctx.Err() == nil {
		completed, err := v.arena.device.QueryEvent(v.events.done)
		if completed || err != nil {
			return err
		}
		pacer.Pause()
	}
	return context.Cause(ctx)
}

// Close frees the buffers.
func (v *Validator) Close() error {
	err := v.arena.Close() // waits for copies from the memory of v.events
	if v.events == nil {
		return err
	}
	return errors.Join(err, v.events.close())
}

// An eventSource is a device that can create events. Applications get theirs from their own CUDA bindings.
type eventSource interface {
	NewEvent() (e reduce.Event, destroy func() error, err error)
}

// lateBytes is how much of an input is still being uploaded when a call starts. That takes PCIe 5.0 at least
// 65 µs, which is longer than it takes to launch a kernel.
const lateBytes = 4 << 20

// events holds the resources of the calls that pass events.
type events struct {
	ready, done reduce.Event
	pinned      mem.Memory // a copy from pageable memory would finish before the call starts
	releases    []func() error
}

// create acquires the resources. The caller must call close even after an error.
func (e *events) create(device reduce.Device) error {
	source, ok := device.(eventSource)
	if !ok {
		return errors.New("bench: a trial with events requires a device from package cuda")
	}
	for _, event := range []*reduce.Event{&e.ready, &e.done} {
		created, destroy, err := source.NewEvent()
		if err != nil {
			return err
		}
		*event = created
		e.releases = append(e.releases, destroy)
	}

	buffer, err := mem.Alloc(lateBytes)
	if err != nil {
		return err
	}
	e.pinned = buffer.Memory()
	e.releases = append(e.releases, buffer.Close)

	// Where pinning is refused, the calls are still valid, and the library warns of the cause.
	if unpin, err := device.RegisterHost(e.pinned); err == nil {
		e.releases = append(e.releases, unpin)
	}
	return nil
}

// startUpload uploads input without waiting for its first bytes, and records e.ready after them.
func (e *events) startUpload(input view, stream reduce.Stream) error {
	n := min(input.Len(), lateBytes)
	if err := input.Slice(n, input.Len()-n).upload(); err != nil {
		return err
	}

	late := e.pinned.Slice(0, n)
	copy(late.Bytes(), input.Bytes())
	if err := stream.Copy(input.Memory.Slice(0, n), late); err != nil {
		return err
	}
	return stream.Record(e.ready)
}

// attach returns the request of c with the events.
func (e *events) attach(c *call) allreduce.Request {
	if c.isPointToPoint() {
		send, recv := c.ringRequests()
		send.WaitEvent = e.ready
		recv.DoneEvent = e.done
		return allreduce.Batch(send, recv)
	}

	r := c.request
	r.WaitEvent = e.ready
	r.DoneEvent = e.done
	return r
}

func (e *events) close() error {
	var errs []error
	for _, release := range slices.Backward(e.releases) {
		errs = append(errs, release())
	}
	e.releases = nil
	return errors.Join(errs...)
}
