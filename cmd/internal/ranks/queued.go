package ranks

import (
	"fmt"
	"sync"
	"syscall"
	"time"
)

// A queuedProcess is a replacement that cannot start yet, because the children of the previous process of its rank
// are still writing. Wait starts it. The caller of Local.Start can thus handle signals and other exits meanwhile.
type queuedProcess struct {
	*process
	previous *process

	startMu    sync.Mutex
	hasStarted bool
	stoppedBy  syscall.Signal // of a Stop before the start, or 0
}

// Forward implements Process. Before the start, the signal is lost.
func (q *queuedProcess) Forward(s syscall.Signal) {
	q.startMu.Lock()
	defer q.startMu.Unlock()

	if q.hasStarted {
		q.process.Forward(s)
	}
}

// Stop implements Process. Before the start, it cancels the start.
func (q *queuedProcess) Stop(s syscall.Signal) {
	q.startMu.Lock()
	defer q.startMu.Unlock()

	if q.hasStarted {
		q.process.Stop(s)
	} else {
		q.stoppedBy = s
	}
}

// Wait implements Process.
func (q *queuedProcess) Wait() Outcome {
	// The job may be waiting for this process, so the children do not get their whole grace period.
	impatience := time.AfterFunc(killGrace, func() { q.previous.Forward(syscall.SIGKILL) })
	q.previous.Drain()
	impatience.Stop()

	if o, started := q.tryStart(); !started {
		q.notifyFile.close()
		close(q.drained)
		return o
	}
	return q.process.Wait()
}

// tryStart starts the process, or returns the outcome that says why it has not.
func (q *queuedProcess) tryStart() (o Outcome, started bool) {
	q.startMu.Lock()
	defer q.startMu.Unlock()

	if q.stoppedBy != 0 {
		for _, f := range q.cmd.ExtraFiles {
			f.Close()
		}
		return Outcome{Rank: q.rank, Status: -1, Signal: q.stoppedBy, Stopped: true}, false
	}

	q.host.prepareThread() // this goroutine stays in Wait until the process has exited
	stderr := q.cmd.Stderr // start replaces it with a pipe
	if err := q.start(); err != nil {
		if stderr != nil {
			fmt.Fprintf(stderr, "ringo: %v\n", err)
		}
		return Outcome{Rank: q.rank, Status: StatusCannotStart}, false
	}

	q.hasStarted = true
	return Outcome{}, true
}
