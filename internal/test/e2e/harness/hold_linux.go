package harness

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"
)

// Hold stops all threads of the rank through ptrace, as gdb and Delve do at a breakpoint, while it calls during.
func (r *Rank) Hold(during func()) error {
	runtime.LockOSThread() // the tracer is a thread
	defer runtime.UnlockOSThread()

	held := map[int]unix.Signal{} // by thread ID
	defer func() {
		for tid, pending := range held {
			_, _, _ = unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_DETACH, uintptr(tid), 0, uintptr(pending), 0, 0)
		}
	}()

	for before := -1; before < len(held); { // a running thread may start another
		before = len(held)
		threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", r.PID()))
		if err != nil {
			return err
		}
		for _, thread := range threads {
			tid, _ := strconv.Atoi(thread.Name())
			if _, done := held[tid]; done {
				continue
			}
			held[tid], err = stopThread(tid)
			if err != nil && tid == r.PID() { // the other threads may exit at any time
				return fmt.Errorf("hold %s: %w", r.Name, err)
			}
		}
	}
	during()
	return nil
}

// stopThread attaches to a thread and waits until it stops. It returns the signal that it was about to receive, or 0.
func stopThread(tid int) (unix.Signal, error) {
	if err := errors.Join(unix.PtraceSeize(tid), unix.PtraceInterrupt(tid)); err != nil {
		return 0, err
	}
	var status unix.WaitStatus
	if _, err := unix.Wait4(tid, &status, unix.WALL, nil); err != nil || status.StopSignal() == unix.SIGTRAP {
		return 0, err
	}
	return status.StopSignal(), nil
}
