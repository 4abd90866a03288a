package membership

import (
	"cmp"
	"context"
	"crypto/rand"
	mathrand "math/rand/v2"
	"os"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
)

// A system provides time, concurrency and the identity of a process. The code of this package blocks only
// in wait and in calls of the store, the beacon and the data plane, and never while it holds a lock. That
// lets the tests run all of it in a deterministic simulation.
type system interface {
	now() time.Time
	// start runs task concurrently.
	start(task func())
	// wait returns when ctx is done, a receive from signal succeeds or the deadline passes. signal may be
	// nil, and deadline zero.
	wait(ctx context.Context, signal <-chan struct{}, deadline time.Time)
	withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)
	// withRunTimeout is like withTimeout, but does not count the time in which this process cannot run. Use it
	// if a peer gets the blame when the time is up.
	withRunTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)
	// withLimit is runclock.WithLimit.
	withLimit(ctx context.Context, d time.Duration, cause error, paused func() bool) (context.Context, context.CancelFunc)

	// newMember returns a Member with a new ID and the fields that describe this process.
	newMember() Member
	// exited reports whether a process in this PID namespace is known to be gone.
	exited(pid int) bool
	// debugger is hostinfo.Debugger.
	debugger(pid int) (name string, held bool)
}

// sleep waits for d, or until ctx is done.
func sleep(ctx context.Context, sys system, d time.Duration) { sys.wait(ctx, nil, sys.now().Add(d)) }

// notify makes the next or current wait for signal return. signal must have a capacity of 1.
func notify(signal chan struct{}) {
	select {
	case signal <- struct{}{}:
	default: // a notification is already pending
	}
}

// An alarm tells the driver when to run the next step. Each step gets a new alarm, and tests all its
// deadlines with passed. The driver then sleeps until next, unless an input changes first.
type alarm struct {
	now  time.Time
	next time.Time // zero if there is none
}

// passed reports whether deadline has passed. If it has not, passed also sets the alarm, so that the driver
// runs another step no later than at deadline. A caller that only wants that step can discard the result.
func (a *alarm) passed(deadline time.Time) bool {
	if !deadline.After(a.now) {
		return true
	}
	if a.next.IsZero() || deadline.Before(a.next) {
		a.next = deadline
	}
	return false
}

// operatingSystem is the real system.
type operatingSystem struct{}

func (operatingSystem) now() time.Time      { return time.Now() }
func (operatingSystem) start(task func())   { go task() }
func (operatingSystem) exited(pid int) bool { return hostinfo.Exited(pid) }

func (operatingSystem) wait(ctx context.Context, signal <-chan struct{}, deadline time.Time) {
	var expired <-chan time.Time
	if !deadline.IsZero() {
		expired = time.After(time.Until(deadline))
	}

	select {
	case <-ctx.Done():
	case <-signal:
	case <-expired:
	}
}

func (operatingSystem) withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, d)
}

func (operatingSystem) withRunTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return runclock.WithTimeout(ctx, d, context.DeadlineExceeded)
}

func (operatingSystem) withLimit(
	ctx context.Context, d time.Duration, cause error, paused func() bool,
) (context.Context, context.CancelFunc) {
	return runclock.WithLimit(ctx, d, cause, paused)
}

func (operatingSystem) debugger(pid int) (string, bool) { return hostinfo.Debugger(pid) }

// processID is the value of Member.Process. Containers can have the same host name and PID.
var processID = mathrand.Uint64()

func (operatingSystem) newMember() Member {
	host, _ := os.Hostname()
	return Member{
		ID:           rand.Text()[:16],
		Host:         cmp.Or(host, "unknown host"),
		PID:          os.Getpid(),
		Process:      processID,
		PIDNamespace: hostinfo.PIDNamespace(),
	}
}
