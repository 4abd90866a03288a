package lane

import "sync/atomic"

// A permit lets a lender write to its borrower with cross-memory attach, until the borrower cancels it.
//
// The lender could be stopped between checking a flag and making its system call, so the kernel has to make the check. The
// permit is therefore the argument of process_vm_writev(2) itself. It lies in shared memory, and names three ranges of the
// borrower's address space, which the kernel writes in order:
//
//	before   progress = writeBegun
//	target   the part of the message
//	after    progress = writeEnded
//
// The kernel reads and checks all three before it writes any. To cancel the permit, the borrower makes the length of before
// invalid, so that every later call fails. It then waits for a call that has already passed the check; see isInUse.
//
// The borrower's address of progress is random. If the borrower dies while the lender is stopped, and its PID is reused, the
// first write therefore fails in the new process.
type permit struct {
	before, target, after iovec

	thread   uint32 // of the lender while it may be writing, and otherwise 0
	progress uint32 // of the latest call
}

type iovec struct{ base, len uint64 }

// The values of permit.progress.
const (
	writeNotBegun uint32 = iota
	writeBegun
	writeEnded
)

// progressSize is the size of permit.progress in bytes.
const progressSize = 4

// renew makes p valid. Only the lender calls it, and only before it makes a loan.
func (p *permit) renew() { StoreRelease(&p.before.len, progressSize) }

// cancel makes all writes fail that the kernel has not begun.
func (p *permit) cancel() {
	atomic.StoreUint64(&p.before.len, ^uint64(0))
	Fence() // before isInUse loads the thread; write does the opposite
}

// A threadState tells what the kernel knows about a thread that has announced a write.
type threadState int

const (
	mayBeInCall threadState = iota // it runs, or sleeps uninterruptibly, or nothing is known
	outsideCall                    // it has exited, is stopped, or sleeps elsewhere
	// asleep is an interruptible sleep within the call, or just behind it. A page fault can cause the first, and the
	// freezer of a container causes the second. They look the same from outside.
	asleep
)

// isInUse reports whether the lender, which is process pid, may still write with p after cancel.
func (p *permit) isInUse(pid int) bool {
	thread := atomic.LoadUint32(&p.thread)
	if thread == 0 {
		return false
	}

	state := stateOf(pid, int(thread)) // first, because the thread may begin to write while it is being examined
	return mayWrite(state, atomic.LoadUint32(&p.progress))
}

// mayWrite is isInUse for a thread that was in the given state, and afterward had the given progress.
func mayWrite(state threadState, progress uint32) bool {
	switch {
	case state == outsideCall, progress == writeEnded:
		return false
	case state == asleep: // the kernel does not sleep interruptibly between its check and its first write
		return progress != writeNotBegun
	}
	return true
}
