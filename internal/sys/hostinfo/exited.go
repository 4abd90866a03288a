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
	// The name of a namespace is unique only within one boot of one host.
	name, err := os.Readlink("/proc/self/ns/pid")
	if err != nil || BootID() == "" {
		return ""
	}
	return BootID() + " " + name
})

// BootID identifies the running kernel. It returns "" if /proc lacks or masks the ID. The result is cached,
// so that running out of file descriptors cannot change it.
func BootID() string { return bootID() }

var bootID = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
})

// Exited reports whether there is evidence that a process in this PID namespace has exited.
func Exited(pid int) bool {
	if p, err := ReadProcess(strconv.Itoa(pid)); err == nil {
		return p.State == "Z" // a zombie, which its parent has not yet waited for
	}

	// /proc may be absent or hide other users. Signal 0 only tests whether the process exists.
	p, err := os.FindProcess(pid)
	if err != nil {
		return false
	}
	defer p.Release()
	err = p.Signal(syscall.Signal(0))
	return errors.Is(err, os.ErrProcessDone)
}
