package ranks

import (
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// SysProcAttr returns the attributes of a rank process. The rank gets its own process group, so
// Ctrl-C reaches it only through the parent, and is killed when the thread that started it exits.
func SysProcAttr() *syscall.SysProcAttr {
	attributes := &syscall.SysProcAttr{Setpgid: true}
	if hasDeathSignal() { // otherwise the start would fail; a Watchdog kills the rank too
		attributes.Pdeathsig = syscall.SIGKILL
	}
	return attributes
}

// createInMemory returns a new file that belongs to no directory, and so needs no space on any disk.
func createInMemory(name string) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// setTimerSlack sets the timer slack of the calling thread; see PR_SET_TIMERSLACK(2const).
func setTimerSlack(slack time.Duration) {
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack.Nanoseconds()), 0, 0, 0) // best effort
}

// awaitExit waits until a child has exited, and does not reap it. It returns at once if the kernel or the
// limit on descriptors does not allow a pidfd.
//
// Unlike os.Process.Wait, it occupies no thread. This process serves the store, and a rank inspects all
// threads of a store that is slow to answer. With a thread per rank, that time would grow with the job.
func awaitExit(pid int) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return
	}
	pidfd := os.NewFile(uintptr(fd), "pidfd")
	defer pidfd.Close()

	raw, err := pidfd.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Read(func(uintptr) (done bool) {
		exited, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return exited > 0 || err != nil
	})
}
