package hostinfo

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// PIDNamespace returns a globally unique ID of this process's PID namespace, or "" without /proc.
func PIDNamespace() string { return pidNamespace() }

var pidNamespace = sync.OnceValue(func() string {
	boot, err1 := os.ReadFile("/proc/sys/kernel/random/boot_id")
	name, err2 := os.Readlink("/proc/self/ns/pid")
	if err1 != nil || err2 != nil {
		return ""
	}
	return strings.TrimSpace(string(boot)) + " " + name
})

// Exited reports whether there is evidence that a process in this PID namespace has exited.
func Exited(pid int) bool {
	if p, err := ReadProcess(strconv.Itoa(pid)); err == nil {
		return p.State == "Z"
	}
	p, err := os.FindProcess(pid) // /proc may be absent or hide other users
	if err != nil {
		return false
	}
	defer p.Release()
	return errors.Is(p.Signal(syscall.Signal(0)), os.ErrProcessDone)
}
