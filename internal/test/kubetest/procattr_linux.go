package kubetest

import "syscall"

// sysProcAttr makes the kernel kill a child process when the test exits or crashes.
func sysProcAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
