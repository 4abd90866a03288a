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
	bootID, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	name, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(bootID)) + " " + name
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
