package sim

import "slices"

// gpusOf returns the GPUs affected by a node change.
func (s *simulation) gpusOf(ch *Change) (gpus []GPU) {
	c := s.c.Cluster
	n := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.Name == ch.Node })
	for g := c.first[n]; g < c.first[n+1]; g++ {
		if ch.GPU < 0 || int(g-c.first[n]) == ch.GPU {
			gpus = append(gpus, g)
		}
	}
	return gpus
}

// takeOffline removes GPUs from service. They must not be allocated to a job.
func (s *simulation) takeOffline(gpus []GPU) {
	for _, g := range gpus {
		if s.online.Contains(g) {
			s.online.Take([]GPU{g})
			if s.free.Contains(g) {
				s.free.Take([]GPU{g})
			}
		}
	}
}

// applyChange applies a node or GPU failure or recovery, or a rank failure.
func (s *simulation) applyChange(ch *Change) {
	if ch.Node == "" {
		if a := s.jobs[ch.Job]; a != nil && !a.Waiting() {
			s.fail(a)
		}
		return
	}
	gpus := s.gpusOf(ch)
	eventType := "down"
	if ch.Up {
		eventType = "up"
		for _, g := range gpus {
			if !s.online.Contains(g) {
				s.online.Release([]GPU{g})
				s.free.Release([]GPU{g})
			}
		}
	} else {
		for _, a := range slices.Clone(s.running) {
			if slices.ContainsFunc(a.Alloc, func(g GPU) bool { return slices.Contains(gpus, g) }) {
				s.fail(a)
			}
		}
		s.takeOffline(gpus)
	}
	if s.c.Observe != nil {
		s.c.Observe(Event{At: s.now, Type: eventType, GPUs: gpus, Node: ch.Node})
	}
}

// fail requeues a job that lost a rank. Checkpointing is modeled as free, so no progress is lost.
func (s *simulation) fail(a *JobState) {
	s.emit("fail", a, a.Alloc)
	s.release(a)
	a.Preemptions++
	s.running = remove(s.running, a)
	s.waiting = insert(s.waiting, a)
	if a.progress != nil {
		a.progress.Place(s.now, nil, 0)
	}
	s.updateRates([]*JobState{a})
}
