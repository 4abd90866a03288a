package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement/inventory"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// nodeMatcher confines the jobs of a history to the nodes that they requested.
//
// Every job of a history did run, so a condition that no node meets shows that the files are incomplete
// or describe another cluster. Such a condition is dropped and reported, instead of stranding the job.
type nodeMatcher struct {
	cluster *sim.Cluster
	listed  []*inventory.Node // by node; empty descriptions unless the cluster was imported
	matches map[string]match  // by request
}

// match is the result for one request.
type match struct {
	allowed map[string]bool // see sim.Job.AllowedNodes
	dropped []string        // messages about the conditions that no node meets
}

// matchHistory sets the allowed nodes of each job, and counts in trace.Notes what it cannot apply.
func (cf *clusterFiles) matchHistory(trace *workload.Trace) {
	m := nodeMatcher{cluster: cf.cluster, matches: map[string]match{}}
	for _, n := range cf.cluster.Nodes {
		listed := cf.listed[n.Name]
		if listed == nil {
			listed = &inventory.Node{}
		}
		m.listed = append(m.listed, listed)
	}

	for _, a := range trace.Jobs {
		request := a.Request
		if cf.options.Partition != "" && !cf.hasPartitions {
			request.Partition = "" // the flag states that the cluster is the job's partition
		}

		result := m.match(request)
		a.AllowedNodes = result.allowed
		for _, message := range result.dropped {
			trace.Adjusted(message, a)
		}
	}
}

func (m *nodeMatcher) match(r workload.Request) match {
	key := fmt.Sprintf("%q", r)
	result, cached := m.matches[key]
	if !cached {
		result = m.evaluate(r)
		m.matches[key] = result
	}
	return result
}

// evaluate applies the conditions of r one after the other.
func (m *nodeMatcher) evaluate(r workload.Request) (result match) {
	nodes := make([]int, len(m.listed))
	for n := range nodes {
		nodes[n] = n
	}
	narrow := func(condition string, meets func(n int) bool) {
		kept := slices.DeleteFunc(slices.Clone(nodes), func(n int) bool { return !meets(n) })
		if len(kept) == 0 {
			result.dropped = append(result.dropped, "ignoring "+condition+", which matches no node that the job could use")
			return
		}
		nodes = kept
	}

	if partitions := r.Partitions(); partitions != nil {
		narrow("partition "+r.Partition, func(n int) bool { return m.listed[n].InPartition(partitions...) })
	}
	if r.GPUTypes != nil {
		narrow("GPU type "+strings.Join(r.GPUTypes, " or "), func(n int) bool { return m.hasGPUType(n, r.GPUTypes) })
	}
	if constraint, err := inventory.ParseConstraint(r.Constraint); err != nil {
		result.dropped = append(result.dropped, "ignoring Constraints: "+err.Error())
	} else {
		narrow("constraint "+r.Constraint, func(n int) bool { return constraint.Matches(m.listed[n].Features) })
	}

	if len(nodes) < len(m.listed) {
		result.allowed = map[string]bool{}
		for _, n := range nodes {
			result.allowed[m.cluster.Nodes[n].Name] = true
		}
	}
	return result
}

// hasGPUType reports whether a node has GPUs of one of the types.
func (m *nodeMatcher) hasGPUType(node int, types []string) bool {
	return slices.ContainsFunc(types, func(gpuType string) bool {
		typedGPUs := m.listed[node].Resources[inventory.GPU+":"+strings.ToLower(gpuType)]
		return typedGPUs > 0 || strings.EqualFold(m.cluster.Nodes[node].Type, gpuType)
	})
}

// dropImpossibleNodeCounts lets a job use any number of nodes if c has too few that can hold its share.
func dropImpossibleNodeCounts(trace *workload.Trace, c *sim.Cluster) {
	for _, a := range trace.Jobs {
		if a.Nodes > 0 && c.RanksPerNode(a.Job) == 0 {
			a.Nodes = 0
			trace.Adjusted("ignoring the job's node count, for which the nodes are too few or too small", a)
		}
	}
}
