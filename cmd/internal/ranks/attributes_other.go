//go:build !linux

package ranks

import "syscall"

// SysProcAttr returns the attributes of a rank process. The rank gets its own process group, so
// Ctrl-C reaches it only through the parent. If the parent dies, the rank detects the lost store.
func SysProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}
