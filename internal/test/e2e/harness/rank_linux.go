package harness

import (
	"context"
	"encoding/json"
	"io"
	"slices"

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A Rank is one process of a Job. Any goroutine may observe or kill it, but only one at a time may
// inject other faults; see inject_linux.go.
type Rank struct {
	*testhosts.Process
	// Number is the rank with which the process was started.
	Number int
	// Host is where it runs.
	Host *testhosts.Host

	stdin  io.Writer
	frozen bool // between Freeze and Thaw
}

// WaitFor returns the rank's first event of one of the given kinds, which may be in the past. It returns
// an error if the rank exits or ctx is done before there is one.
func (r *Rank) WaitFor(ctx context.Context, kinds ...Kind) (Event, error) {
	return r.WaitForFunc(ctx, func(e Event) bool { return slices.Contains(kinds, e.Kind) })
}

// WaitForFunc is like WaitFor but uses a predicate.
func (r *Rank) WaitForFunc(ctx context.Context, match func(Event) bool) (Event, error) {
	line, err := r.WaitForLine(ctx, func(line string) bool {
		e, ok := ParseEvent(line)
		return ok && match(e)
	})
	if err != nil {
		return Event{}, err
	}
	e, _ := ParseEvent(line)
	return e, nil
}

// Events returns the events of the given kind that the rank has emitted so far.
func (r *Rank) Events(kind Kind) []Event {
	return FindEvents(r.Output(), kind)
}

// Resume ends one call of Worker.Pause. The worker reads no further commands until it makes that call.
func (r *Rank) Resume() {
	r.send(command{Resume: true})
}

// send sends a command, and does not wait for the worker to read it.
func (r *Rank) send(c command) {
	_ = json.NewEncoder(r.stdin).Encode(c) // fails only if the process has exited
}
