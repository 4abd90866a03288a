package hostinfo

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"
)

// PinnedCPU reports whether the caller may run on only one of the host's several CPUs, and returns it.
func PinnedCPU() (cpu int, ok bool) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil || set.Count() != 1 {
		return 0, false
	}
	for !set.IsSet(cpu) {
		cpu++
	}

	online, _ := os.ReadFile("/sys/devices/system/cpu/online") // a list such as "0-63"
	singleCPUHost := string(bytes.TrimSpace(online)) == "0"
	return cpu, !singleCPUHost
}
