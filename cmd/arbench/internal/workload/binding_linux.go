package workload

import (
	"fmt"
	"os"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"
)

// allowedCores returns the CPUs that this process may use, grouped by core.
func allowedCores() [][]int {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return nil
	}

	var cores [][]int
	indexes := map[string]int{} // in cores, by coreOf
	for cpu, remaining := 0, allowed.Count(); remaining > 0; cpu++ {
		if !allowed.IsSet(cpu) {
			continue
		}
		remaining--

		core := coreOf(cpu)
		if i, found := indexes[core]; found {
			cores[i] = append(cores[i], cpu)
			continue
		}
		indexes[core] = len(cores)
		cores = append(cores, []int{cpu})
	}
	return cores
}

// coreOf returns a string that is equal for the hardware threads of one core.
func coreOf(cpu int) string {
	siblings, err := os.ReadFile(fmt.Sprintf("/sys/devices/system/cpu/cpu%d/topology/thread_siblings_list", cpu))
	if err != nil {
		return strconv.Itoa(cpu)
	}
	return string(siblings)
}

// restartOn binds this process to cpus and executes the program again, without [BindingVariable]. As
// under a launcher, the Go runtime then sees only those CPUs. It returns only if it fails.
func restartOn(cpus []int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.Unsetenv(BindingVariable); err != nil {
		return err
	}

	// The affinity and the parent-death signal belong to a thread, and only this one survives Exec.
	runtime.LockOSThread()
	var set unix.CPUSet
	for _, cpu := range cpus {
		set.Set(cpu)
	}
	if err := unix.SchedSetaffinity(0, &set); err != nil {
		return fmt.Errorf("bind to CPUs %v: %w", cpus, err)
	}
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
		return fmt.Errorf("set the parent-death signal: %w", err)
	}
	return unix.Exec(self, os.Args, os.Environ())
}
