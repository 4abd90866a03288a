package inventory

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// These are the states and flags in which a node starts no job; see NODE STATE CODES in sinfo(1). A node that is
// powered down is not among them, because Slurm starts it for a job.
var (
	closedStates = []string{
		"BLOCKED", "DOWN", "DRAIN", "DRAINED", "DRAINING", "ERROR", "FAIL", "FAILING", "FUTURE", "INVAL", "INVALID", "INVALID_REG",
		"NO_RESPOND", "NOT_RESPONDING", "NPC", "PERFCTRS", "POWERING_DOWN", "REBOOT", "REBOOT_ISSUED", "REBOOT_REQUESTED",
	}
	reservedStates = []string{"MAINT", "MAINTENANCE", "RESERVED"} // only the jobs of the reservation start
)

// Older releases abbreviate flags as one character after the state, as in "IDLE*".
const (
	closedSuffixes   = "*%@^"
	reservedSuffixes = "$"
	otherSuffixes    = "~#!-"
)

// openStates are the other states and flags.
var openStates = []string{
	"", "ALLOC", "ALLOCATED", "CLOUD", "COMPLETING", "DYNAMIC", "DYNAMIC_FUTURE", "DYNAMIC_NORM", "EXTERNAL", "IDLE", "MIXED", "PLANNED",
	"POWER", "POWER_DOWN", "POWER_DRAIN", "POWER_UP", "POWERED_DOWN", "POWERING_UP", "RESUME", "UNDRAIN", "UNKNOWN",
}

// acceptsJobs reports whether a node in a Slurm state such as "IDLE+DRAIN" can start a job. It also returns a word
// of the state that it does not know, or "".
func acceptsJobs(state string, inReservation bool) (accepts bool, unknown string) {
	accepts = true
	for word := range strings.FieldsFuncSeq(strings.ToUpper(state), func(r rune) bool { return r == '+' || r == ',' }) {
		name := strings.TrimRight(word, closedSuffixes+reservedSuffixes+otherSuffixes)
		switch {
		case slices.Contains(closedStates, name) || strings.ContainsAny(word, closedSuffixes):
			accepts = false
		case slices.Contains(reservedStates, name) || strings.ContainsAny(word, reservedSuffixes):
			accepts = accepts && inReservation
		case !slices.Contains(openStates, name):
			unknown = word
		}
	}
	return accepts, unknown
}

// applyStates makes the nodes unavailable whose states accept no jobs.
func (s *slurmConfig) applyStates(c *Cluster, inReservation bool) {
	warned := false
	for _, n := range c.Nodes {
		for _, state := range slices.Concat(s.states[n.Name], s.states[allNodes]) {
			accepts, unknown := acceptsJobs(state, inReservation)
			if !accepts {
				n.Unavailable = "state " + state
			} else if unknown != "" && !warned {
				warned = true
				c.warnf("nodes in an unknown state count as available, such as %s in %q", n.Name, unknown)
			}
		}
	}
}

// usedShares matches the parts of GPUs in GresUsed, which does not tell on how many GPUs they are.
var usedShares = regexp.MustCompile(`(^|,)(shard|mps)(:[^:,]*)?:[1-9]\d*(,|$)`)

// usedResources returns what the jobs on a node have allocated, according to a NodeName statement from scontrol.
// cpus is the number that the node has. knowsGPUs is false if the node has jobs, and the statement cannot tell whether they use GPUs.
func usedResources(r record, cpus float64) (used Resources, knowsGPUs bool, err error) {
	if used, err = parseTRES(r["alloctres"]); err != nil {
		return nil, false, err
	}

	// Older releases lack AllocTRES. It also omits the CPUs that an allocated node keeps for the system.
	state := strings.ToUpper(r["state"])
	p := numberParser{record: r}
	if strings.HasPrefix(state, "ALLOC") {
		used[CPU] = cpus
	} else if allocated := p.number("cpualloc"); allocated > used[CPU] {
		used[CPU] = allocated
	}
	hasJobs := used[CPU] > 0 || strings.HasPrefix(state, "MIX")

	// AllocTRES has GPUs only if the site lists them in AccountingStorageTRES, and CfgTRES then has them too.
	gres, hasGRES := r["gresused"]
	gpus, _ := ParseGRES(gres)
	for name, count := range gpus {
		if count > used[name] {
			used[name] = count
		}
	}

	tracksGPUs := used[GPU] > 0 || strings.Contains(r["cfgtres"], "gres/gpu")
	sharesGPUs := usedShares.MatchString(parenthesized.ReplaceAllString(gres, ""))
	return used, (hasGRES || tracksGPUs || !hasJobs) && !sharesGPUs, p.err
}

// parseTRES returns the CPUs, memory and GPUs in a list of trackable resources, such as
// "cpu=8,mem=64G,gres/gpu=2,gres/gpu:a100=2".
func parseTRES(list string) (Resources, error) {
	r := Resources{}
	typedGPUs := 0.0
	for _, item := range splitList(list) {
		name, text, _ := strings.Cut(strings.TrimPrefix(item, "gres/"), "=")
		isTypedGPU := isGPUType(name)
		isModeled := name == CPU || name == "mem" || name == GPU || isTypedGPU
		if !isModeled {
			continue
		}
		if name == "mem" {
			name = Memory
		}

		if strings.ContainsAny(text, "KMGTP") { // Slurm's prefixes are binary
			text += "i"
		}
		amount, ok := parseQuantity(text)
		if !ok {
			return nil, fmt.Errorf("AllocTRES has the invalid item %s; want one such as cpu=8 or mem=64G", item)
		}
		r[strings.ToLower(name)] = amount
		if isTypedGPU {
			typedGPUs += amount
		}
	}

	if typedGPUs > r[GPU] { // Slurm may be configured to track the types, but not their total
		r[GPU] = typedGPUs
	}
	return r, nil
}
