package ranks

import "syscall"

// SysProcAttr returns the attributes of a rank process. The rank gets its own process group, so
// Ctrl-C reaches it only through the parent, and is killed when the thread that started it exits.
func SysProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
