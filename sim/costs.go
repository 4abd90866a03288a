package sim

// Costs say how fast jobs go where they are.
type Costs interface {
	// Moved hears of jobs that have just got other GPUs, or none any more. It returns those whose pace may be another now, each once, in
	// the order in which they were submitted. The slice is valid until the next call.
	Moved(jobs []*Active) []*Active
	// Pace is that of a job that has GPUs.
	Pace(a *Active) Pace
	// Rate is how much work a job does in a unit of time with so many GPUs in the best place of an empty cluster.
	Rate(j *Job, gpus int) float64
	// Course is how a job advances if no pace says it; else nil.
	Course(j *Job) Course
}

// Constant is costs of jobs that take Factor times as long on several nodes as on one; 1, or 0: the network takes no time. A job on half
// the GPUs that it asked for takes twice as long.
type Constant struct {
	Cluster *Cluster
	Factor  float64
}

// Course implements [Costs].
func (c *Constant) Course(*Job) Course { return nil }

// Rate implements [Costs].
func (c *Constant) Rate(j *Job, gpus int) float64 { return float64(gpus) / float64(j.GPUs) }

// Moved implements [Costs].
func (c *Constant) Moved(jobs []*Active) []*Active { return jobs }

// Pace implements [Costs].
func (c *Constant) Pace(a *Active) Pace {
	p := Pace{int64(len(a.On)), int64(a.GPUs)}
	if c.Factor <= 1 {
		return p
	}
	for _, g := range a.On {
		if c.Cluster.node[g] != c.Cluster.node[a.On[0]] {
			return Pace{p.Work * 1e6, p.Time * int64(c.Factor*1e6)}
		}
	}
	return p
}
