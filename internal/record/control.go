package record

import (
	"context"
	"runtime/trace"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/observe"
)

// maxControl is the number of completed control operations that a record has.
const maxControl = 8

// A controlLog holds the control operations of a group. These are operations such as Agree and Shrink that go
// through the store; see observe.Operation.Control. It is safe for concurrent use.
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
func (l *Log) Control(ctx context.Context, name string, f func() error) (err error) {
	o := l.control.begin(name)
	if o == nil {
		return f()
	}
	defer l.control.unreported.Done()
	defer trace.StartRegion(ctx, "ringo."+name).End()

	l.emit(ctx, observe.Event{Kind: observe.ControlStarted, Operation: *o})

	// The store does not tell which rank the operation is waiting for.
	wait := Wait{log: l}
	wait.Enter(o.Start)
	wait.BeginStall(observe.AnyPeer, o.Start)

	err = f()
	l.control.end(o, err)
	wait.Leave(o.End)

	l.emit(ctx, observe.Event{Kind: observe.ControlEnded, Operation: *o, Err: err})
	return err
}

// begin returns a new running operation, or nil if c is closed.
func (c *controlLog) begin(name string) *observe.Operation {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil
	}

	o := &observe.Operation{Name: name, Control: true, Start: observe.Now()}
	if name == observe.Agree {
		o.Seq = c.agreements + 1 // a call after a timeout resumes the same agreement
	}
	c.running = append(c.running, o)
	c.unreported.Add(1)
	return o
}

// end completes a result of begin.
func (c *controlLog) end(o *observe.Operation, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	o.End = observe.Now()
	if o.Name == observe.Agree && err == nil {
		c.agreements++
	}

	c.running = slices.DeleteFunc(c.running, func(other *observe.Operation) bool { return other == o })
	if len(c.completed) == maxControl {
		c.completed = slices.Delete(c.completed, 0, 1)
	}
	c.completed = append(c.completed, *o)
}

// latest returns the value of observe.Record.Control.
func (c *controlLog) latest() []observe.Operation {
	c.mu.Lock()
	defer c.mu.Unlock()

	operations := slices.Clone(c.completed)
	for _, o := range c.running {
		operations = append(operations, *o)
	}
	return operations
}

// close stops the recording of new operations, and waits until the observer has received the end of each
// running one. Closing the group has already interrupted those operations.
func (c *controlLog) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()

	c.unreported.Wait()
}
