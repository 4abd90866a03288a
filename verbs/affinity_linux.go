package verbs

import "golang.org/x/sys/unix"

// allowedCPUs returns a function that reports whether a CPU is in the affinity mask. If the mask is
// unknown, it allows every CPU.
func allowedCPUs() func(cpu int) bool {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		return func(int) bool { return true }
	}
	return set.IsSet
}
