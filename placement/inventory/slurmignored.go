package inventory

import (
	"slices"
	"strings"
)

// ignorable lists, by kind of statement, the parameters that affect where or when Slurm runs a job but
// that this package does not apply. The kind "" stands for the parameters of the whole cluster.
var ignorable = map[string][]string{
	"": {
		"AccountingStorageEnforce", "Licenses", "PreemptMode", "PreemptType", "PriorityCalcPeriod", "PriorityDecayHalfLife",
		"PriorityFlags", "PriorityMaxAge", "PriorityType", "PriorityWeightAge", "PriorityWeightAssoc", "PriorityWeightFairshare",
		"PriorityWeightJobSize", "PriorityWeightPartition", "PriorityWeightQOS", "PriorityWeightTRES", "SchedulerParameters",
		"SchedulerType", "SelectType", "SelectTypeParameters",
		"DefCpuPerGPU", "DefMemPerCPU", "DefMemPerGPU", "DefMemPerNode", "FairShareDampeningFactor", "JobSubmitPlugins",
		"MaxMemPerCPU", "MaxMemPerNode", "OverTimeLimit", "PreemptExemptTime", "PriorityFavorSmall", "PriorityUsageResetPeriod",
	},
	"nodename":   {"CoreSpecCount", "CpuSpecList", "MemSpecLimit", "Weight"},
	"switchname": {"LinkSpeed"},
	"partitionname": {
		"AllowAccounts", "AllowGroups", "AllowQos", "DefaultTime", "DenyAccounts", "DenyQos", "Exclusive", "ExclusiveTopo",
		"ExclusiveUser", "LLN", "MaxCPUsPerNode", "MaxMemPerCPU", "MaxMemPerNode", "MaxNodes", "MaxTime", "MinNodes", "OverSubscribe",
		"PreemptMode", "PriorityJobFactor", "PriorityTier", "QOS", "Shared", "State",
		"AllocNodes", "DefCpuPerGPU", "DefMemPerCPU", "DefMemPerGPU", "DefMemPerNode", "MaxCPUsPerSocket", "OverTimeLimit",
		"ReqResv", "RootOnly", "SelectTypeParameters",
	},
}

// ordinarySelection lists the values of SelectType and SelectTypeParameters under which jobs share a
// node's CPUs, memory and GPUs, as this package assumes.
var ordinarySelection = []string{"select/cons_tres", "cr_core_memory", "cr_cpu_memory"}

// noteIgnored records the ignorable parameters of a statement.
func (s *slurmConfig) noteIgnored(kind string, r record) {
	names, found := ignorable[kind]
	if !found {
		names = ignorable[""]
	}

	for _, name := range names {
		value := strings.ToLower(r[strings.ToLower(name)])
		if restricts(name, value) && !slices.Contains(ordinarySelection, value) {
			s.ignored[name] = true
		}
	}
}

// restricts reports whether a parameter's value differs from those that scontrol prints if it is not set.
func restricts(name, value string) bool {
	neutral := []string{"", "(NULL)", "0", "ALL", "FALSE", "INFINITE", "N/A", "NO", "NONE", "OFF", "UNLIMITED", "UP"}
	defaultsToOne := []string{"FairShareDampeningFactor", "LinkSpeed", "MinNodes", "PriorityJobFactor", "PriorityTier", "Weight"}
	if value == "1" && slices.Contains(defaultsToOne, name) {
		return false
	}
	return !slices.Contains(neutral, strings.ToUpper(value))
}

// checkPlugin warns if TopologyPlugin contradicts the topology that the files describe.
func (s *slurmConfig) checkPlugin(c *Cluster) {
	if s.plugin == "" || s.topologies != nil { // topology.yaml overrides the parameter
		return
	}

	wantsTopology := s.plugin == SlurmTree.String() || s.plugin == SlurmBlock.String()
	switch {
	case c.Format == SlurmFlat && wantsTopology:
		c.warnf("TopologyPlugin is %s, but the files have no switches or blocks; add topology.conf", s.plugin)
	case c.Format != SlurmFlat && s.plugin != c.Format.String():
		c.warnf("using the topology of the files, although Slurm does not: TopologyPlugin is %s, not %v", s.plugin, c.Format)
	}
}
