//go:build !linux

package ranks

import "syscall"

// SysProcAttr puts a process into a group of its own, so that Ctrl-C reaches it only
// through this one. If this one is killed, a rank notices that the store is gone.
func SysProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}
