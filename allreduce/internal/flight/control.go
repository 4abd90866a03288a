package flight

import (
	"context"
	gotrace "runtime/trace"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/engine/account"
	"github.com/ringo-ccl/ringo/observe"
)

// maxControl is the number of completed control operations that a record has.
const maxControl = 8

// A controlLog holds the control operations of a group; see observe.Operation.Control. It is safe for
// concurrent use.
type controlLog struct {
	unreported sync.WaitGroup // operations whose end the observer has yet to receive

	mu         sync.Mutex
	completed  []observe.Operation
	running    []*observe.Operation
	agreements uint64 // successful calls of Agree
	closed     bool
}

// Control runs f as the control operation with the given name, and returns its error. After Close, it
// records nothing.
func (r *Recorder) Control(ctx context.Context, name string, f func() error) (err error) {
	o := r.control.begin(name)
	if o == nil {
		return f()
	}
	defer r.control.unreported.Done()
	defer gotrace.StartRegion(ctx, "ringo."+name).End()

	r.emit(ctx, observe.Event{Kind: observe.ControlStarted, Operation: *o})

	// The store does not tell which rank the operation is waiting for.
	var call account.Call
	call.Init(r.cfg.Account, account.Collective)
	call.Enter(o.Start)
	call.BeginStall(observe.AnyPeer, o.Start)

	err = f()
	r.control.end(o, err)
	call.Leave(o.End)

	r.emit(ctx, observe.Event{Kind: observe.ControlEnded, Operation: *o, Err: err})
	return err
}

// begin returns a new running operation, or nil if l is closed.
func (l *controlLog) begin(name string) *observe.Operation {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil
	}

	o := &observe.Operation{Name: name, Control: true, Start: observe.Now()}
	if name == observe.Agree {
		o.Seq = l.agreements + 1 // a call after a timeout resumes the same agreement
	}
	l.running = append(l.running, o)
	l.unreported.Add(1)
	return o
}

// end completes a result of begin.
func (l *controlLog) end(o *observe.Operation, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	o.End = observe.Now()
	if o.Name == observe.Agree && err == nil {
		l.agreements++
	}

	l.running = slices.DeleteFunc(l.running, func(other *observe.Operation) bool { return other == o })
	if len(l.completed) == maxControl {
		l.completed = slices.Delete(l.completed, 0, 1)
	}
	l.completed = append(l.completed, *o)
}

// latest returns the value of observe.Record.Control.
func (l *controlLog) latest() []observe.Operation {
	l.mu.Lock()
	defer l.mu.Unlock()

	operations := slices.Clone(l.completed)
	for _, o := range l.running {
		operations = append(operations, *o)
	}
	return operations
}

// close waits until the running operations, which closing the group has interrupted, have been reported.
func (l *controlLog) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()

	l.unreported.Wait()
}
