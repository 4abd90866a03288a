package workload

import (
	"fmt"
	"strconv"
	"strings"
)

// BindingVariable is the environment variable that holds the [Binding] of a job. Every library's ranks
// apply it themselves before they initialize the library, so that it does not depend on the launcher.
const BindingVariable = "ARBENCH_CPUS"

// Binding lists the CPUs of each rank. It is empty if the ranks are not bound.
type Binding [][]int

// String separates ranks with spaces and their CPUs with commas, as in "0,8 1,9".
func (b Binding) String() string {
	var ranks []string
	for _, cpus := range b {
		var numbers []string
		for _, cpu := range cpus {
			numbers = append(numbers, strconv.Itoa(cpu))
		}
		ranks = append(ranks, strings.Join(numbers, ","))
	}
	return strings.Join(ranks, " ")
}

// cpusOfRank returns the CPUs of rank in text, which is a result of [Binding.String].
func cpusOfRank(text string, rank int) ([]int, error) {
	ranks := strings.Fields(text)
	if rank >= len(ranks) {
		return nil, fmt.Errorf("%s=%q has no entry for rank %d", BindingVariable, text, rank)
	}

	var cpus []int
	for number := range strings.SplitSeq(ranks[rank], ",") {
		cpu, err := strconv.Atoi(number)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", BindingVariable, err)
		}
		cpus = append(cpus, cpu)
	}
	return cpus, nil
}

// NewBinding assigns the CPUs that this process may use to ranks, as mpirun does: a core to each rank,
// or a hardware thread if there are too few cores. It returns nil if there are too few of those too, or
// if the system does not support binding.
func NewBinding(ranks int) Binding { return assignCores(allowedCores(), ranks) }

// assignCores implements [NewBinding]. cores lists the hardware threads of each core.
func assignCores(cores [][]int, ranks int) Binding {
	if ranks <= len(cores) {
		return cores[:ranks]
	}

	var threads Binding
	for _, core := range cores {
		for _, cpu := range core {
			threads = append(threads, []int{cpu})
		}
	}
	if ranks <= len(threads) {
		return threads[:ranks]
	}
	return nil
}
