package ranks

import "syscall"

// SysProcAttr puts a process into a group of its own, so that Ctrl-C reaches it only
// through this one, and has the kernel end it when the thread that started it ends.
func SysProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
