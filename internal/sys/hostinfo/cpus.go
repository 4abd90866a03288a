package hostinfo

import (
	"crypto/rand"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
)

// An Allowance describes the CPU time that a thread may use.
type Allowance struct {
	// Mask holds the CPUs on which it may run.
	Mask CPUSet
	// Quotas holds the limits that it may share with other threads.
	Quotas []Quota
	// Group identifies the thread's group in the kernel's scheduler, or is "" if that is unknown. Two threads of
	// one machine can yield the CPU to each other only if their groups are equal.
	Group string
}

// A Quota limits the combined CPU time of a set of threads, such as a cgroup.
type Quota struct {
	// ID identifies the set among those of one machine.
	ID string
	// MilliCPUs is the limit in thousandths of a CPU.
	MilliCPUs int
}

// WholeCPU is one CPU in the unit of [Quota.MilliCPUs].
const WholeCPU = 1000

// ReadAllowance returns the allowance of the calling thread. It omits limits that it cannot read.
func ReadAllowance() Allowance {
	// Goroutines cannot use more CPUs than GOMAXPROCS, which matters if several ranks share the process.
	process := Quota{ID: processID(), MilliCPUs: WholeCPU * runtime.GOMAXPROCS(0)}
	return Allowance{Mask: AllowedCPUs(), Quotas: append(cgroupQuotas(), process), Group: schedulingGroup()}
}

// processID is unique across containers, unlike a PID.
var processID = sync.OnceValue(rand.Text)

// MachineID returns a string that is equal for processes that compete for the same CPUs. On Linux it
// identifies the running kernel, which all containers of a machine share. Elsewhere it is the host name.
func MachineID() string { return machineID() }

var machineID = sync.OnceValue(func() string {
	if id := BootID(); id != "" {
		return id
	}
	name, _ := os.Hostname()
	return name
})

// OnlineCPUs returns the number of CPUs of the machine, whatever this process may use of them. If the
// system does not reveal that, it returns the number that the process could use when it started.
func OnlineCPUs() int { return onlineCPUs() }

var onlineCPUs = sync.OnceValue(func() int {
	list, _ := os.ReadFile("/sys/devices/system/cpu/online")
	if n := len(parseCPUList(string(list))); n > 0 {
		return n
	}
	return runtime.NumCPU()
})

// parseCPUList returns the CPUs in a list such as "0-3,8", or nil if it is malformed.
func parseCPUList(list string) []int {
	const maxCPU = 1 << 16 // far above the kernel's limit

	var cpus []int
	for span := range strings.SplitSeq(strings.TrimSpace(list), ",") {
		firstText, lastText, isRange := strings.Cut(span, "-")
		if !isRange {
			lastText = firstText
		}
		first, firstErr := strconv.Atoi(firstText)
		last, lastErr := strconv.Atoi(lastText)
		if firstErr != nil || lastErr != nil || last < first || last > maxCPU {
			return nil
		}
		for cpu := first; cpu <= last; cpu++ {
			cpus = append(cpus, cpu)
		}
	}
	return cpus
}

// A CPUSet is a set of CPU numbers. Bit i of byte n stands for CPU 8n+i.
type CPUSet []byte

// Add adds cpu to the set.
func (s *CPUSet) Add(cpu int) {
	for len(*s) <= cpu/8 {
		*s = append(*s, 0)
	}
	(*s)[cpu/8] |= 1 << (cpu % 8)
}

// Has reports whether cpu is in the set.
func (s CPUSet) Has(cpu int) bool { return cpu/8 < len(s) && s[cpu/8]&(1<<(cpu%8)) != 0 }

// List returns the CPUs in ascending order.
func (s CPUSet) List() []int {
	var cpus []int
	for cpu := range 8 * len(s) {
		if s.Has(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	return cpus
}

// allCPUs stands in for an affinity mask that is unknown.
func allCPUs() CPUSet {
	var set CPUSet
	for cpu := range OnlineCPUs() {
		set.Add(cpu)
	}
	return set
}

// PinnedCPU reports whether the caller may run on only one of the host's several CPUs, and returns it.
func PinnedCPU() (cpu int, ok bool) {
	allowed := AllowedCPUs().List()
	if len(allowed) != 1 || OnlineCPUs() == 1 {
		return 0, false
	}
	return allowed[0], true
}
