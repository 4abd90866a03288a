//go:build !linux

package ranks

import (
	"errors"
	"os"
	"syscall"
	"time"
)

// SysProcAttr returns the attributes of a rank process. The rank gets its own process group, so
// Ctrl-C reaches it only through the parent. If the parent dies, the rank detects the lost store.
func SysProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}

// createInMemory fails, because only Linux lets other processes open such a file by a path.
func createInMemory(string) (*os.File, error) { return nil, errors.ErrUnsupported }

// setTimerSlack does nothing, because only Linux has this setting.
func setTimerSlack(time.Duration) {}

// awaitExit returns at once, and leaves the waiting to os.Process.Wait.
func awaitExit(int) {}
