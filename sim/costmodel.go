package sim

// A CostModel determines how fast jobs run on their allocations.
type CostModel interface {
	// Update is called with the jobs whose allocations changed. It returns the jobs whose rates
	// must be recomputed. The result is valid until the next call.
	Update(jobs []*JobState) []*JobState
	// Rate returns the rate of a running job.
	Rate(j *JobState) Rate
	// Speedup returns j's throughput on the given number of GPUs relative to its throughput on
	// j.GPUs, assuming ideal placements.
	Speedup(j *Job, gpus int) float64
	// Progress returns a new progress model for j, or nil if j advances according to Rate.
	Progress(j *Job) Progress
}

// Constant is a cost model with linear scaling in which multi-node jobs run Factor times slower
// than single-node jobs. If Factor is at most 1, communication is free.
type Constant struct {
	Cluster *Cluster
	Factor  float64
}

// Progress implements [CostModel].
func (c *Constant) Progress(*Job) Progress { return nil }

// Speedup implements [CostModel].
func (c *Constant) Speedup(j *Job, gpus int) float64 { return float64(gpus) / float64(j.GPUs) }

// Update implements [CostModel].
func (c *Constant) Update(jobs []*JobState) []*JobState { return jobs }

// Rate implements [CostModel].
func (c *Constant) Rate(j *JobState) Rate {
	linear := Rate{Work: int64(len(j.Alloc)), Time: int64(j.GPUs)}
	if c.Factor <= 1 || !c.spansNodes(j.Alloc) {
		return linear
	}
	const precision = 1e6 // a Rate consists of integers, so Factor keeps six decimal places
	return Rate{Work: linear.Work * precision, Time: linear.Time * int64(c.Factor*precision)}
}

// spansNodes reports whether alloc has GPUs on more than one node.
func (c *Constant) spansNodes(alloc []GPU) bool {
	for _, g := range alloc {
		if c.Cluster.NodeOf(g) != c.Cluster.NodeOf(alloc[0]) {
			return true
		}
	}
	return false
}
