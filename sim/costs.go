package sim

// CostModel say how fast jobs go where they are.
type CostModel interface {
	// Update hears of jobs that have just got other GPUs, or none any more. It returns those whose pace may be another now, each once, in
	// the order in which they were submitted. The slice is valid until the next call.
	Update(jobs []*JobState) []*JobState
	// Rate is that of a job that has GPUs.
	Rate(a *JobState) Rate
	// Speedup is how much work a job does in a unit of time with so many GPUs in the best place of an empty cluster.
	Speedup(j *Job, gpus int) float64
	// Progress is how a job advances if no pace says it; else nil.
	Progress(j *Job) Progress
}

// Constant is costs of jobs that take Factor times as long on several nodes as on one; 1, or 0: the network takes no time. A job on half
// the GPUs that it asked for takes twice as long.
type Constant struct {
	Cluster *Cluster
	Factor  float64
}

// Progress implements [Costs].
func (c *Constant) Progress(*Job) Progress { return nil }

// Speedup implements [Costs].
func (c *Constant) Speedup(j *Job, gpus int) float64 { return float64(gpus) / float64(j.GPUs) }

// Update implements [Costs].
func (c *Constant) Update(jobs []*JobState) []*JobState { return jobs }

// Rate implements [Costs].
func (c *Constant) Rate(a *JobState) Rate {
	p := Rate{int64(len(a.Alloc)), int64(a.GPUs)}
	if c.Factor <= 1 {
		return p
	}
	for _, g := range a.Alloc {
		if c.Cluster.node[g] != c.Cluster.node[a.Alloc[0]] {
			return Rate{p.Work * 1e6, p.Time * int64(c.Factor*1e6)}
		}
	}
	return p
}
