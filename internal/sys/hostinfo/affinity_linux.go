package hostinfo

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"
)

// PinnedCPU reports whether the caller may run on only one of the host's several CPUs, and returns it.
func PinnedCPU() (cpu int, ok bool) {
	var set unix.CPUSet
	if unix.SchedGetaffinity(0, &set) != nil || set.Count() != 1 {
		return 0, false
	}
	for !set.IsSet(cpu) {
		cpu++
	}
	online, _ := os.ReadFile("/sys/devices/system/cpu/online")
	return cpu, string(bytes.TrimSpace(online)) != "0"
}
