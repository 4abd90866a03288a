package view

import "context"

// A Cluster holds simulations of one workload. All its times are in seconds.
type Cluster struct {
	// Nodes lists the nodes. GPUs are numbered from 0 in this order.
	Nodes     []Node     `json:"nodes"`
	Schedules []Schedule `json:"schedules"`
	// Notes lists the assumptions and caveats of the simulations.
	Notes []string `json:"notes,omitempty"`
	// Explain returns the scheduler's log for the named job in Schedules[schedule]. It is required, and
	// must be safe for concurrent use.
	Explain func(ctx context.Context, schedule int, job string) (string, error) `json:"-"`
}

// A Node is a machine of a [Cluster].
type Node struct {
	Name string `json:"name"`
	GPUs int    `json:"gpus"`
}

// A Schedule is the outcome of one policy.
type Schedule struct {
	Policy        string  `json:"policy"`
	End           float64 `json:"end"`
	MeanJCT       float64 `json:"meanJCT"` // mean job completion time
	MeanWait      float64 `json:"meanWait"`
	MeanTotalWait float64 `json:"meanTotalWait"`
	Utilization   float64 `json:"utilization"` // from 0 to 1
	Jobs          []*Job  `json:"jobs"`
	// Outages lists when GPUs are down. The outages of one GPU do not overlap.
	Outages []Outage `json:"outages,omitempty"`
}

// An Outage is an interval during which GPUs are down, because they have failed or have not yet joined the cluster.
type Outage struct {
	Start float64 `json:"start"`
	End   float64 `json:"end"`
	GPUs  []int   `json:"gpus"`
}

// A Job is the history of one job. From Submit to End, it is queued whenever it has no allocation.
type Job struct {
	Name        string       `json:"name"`
	Model       string       `json:"model"`
	GPUs        int          `json:"gpus"`  // requested
	Bytes       float64      `json:"bytes"` // AllReduce size per training step
	Submit      float64      `json:"submit"`
	End         float64      `json:"end"`
	Allocations []Allocation `json:"allocations,omitempty"`
	// Wait is the time before the first start. TotalWait also includes the time after preemptions.
	Wait      float64 `json:"wait"`
	TotalWait float64 `json:"totalWait"`
	// Slowdown is the GPU time used, relative to the ideal placement. It is 0 for an unfinished job.
	Slowdown float64 `json:"slowdown"`
}

// An Allocation is an interval during which a job holds GPUs.
type Allocation struct {
	Start float64 `json:"start"`
	End   float64 `json:"end"`
	GPUs  []int   `json:"gpus"`
}
