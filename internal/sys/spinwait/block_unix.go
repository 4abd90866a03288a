//go:build unix && !linux

package spinwait

import "golang.org/x/sys/unix"

// Poll is like [unix.Poll], but first lets runnable goroutines run. Those that become runnable later
// wait until the runtime takes the caller's P back.
func (s *Spinner) Poll(fds []unix.PollFd, timeoutMillis int) (ready int, err error) {
	s.yieldToGoroutines()
	return unix.Poll(fds, timeoutMillis)
}
