package sim

import "slices"

// gpusOf lists the GPUs that a change of machines is about.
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

// remove takes away GPUs that nobody uses.
func (s *simulation) remove(gpus []GPU) {
	for _, g := range gpus {
		if s.there.Has(g) {
			s.there.Take([]GPU{g})
			if s.room.Has(g) {
				s.room.Take([]GPU{g})
			}
		}
	}
}

// change makes machines fail or come, or a job's rank fail.
func (s *simulation) change(ch *Change) {
	if ch.Node == "" {
		if a := s.jobs[ch.Job]; a != nil && !a.Waits() {
			s.fail(a)
		}
		return
	}
	gpus := s.gpusOf(ch)
	what := "down"
	if ch.Up {
		what = "up"
		for _, g := range gpus {
			if !s.there.Has(g) {
				s.there.Give([]GPU{g})
				s.room.Give([]GPU{g})
			}
		}
	} else {
		for _, a := range slices.Clone(s.running) {
			if slices.ContainsFunc(a.On, func(g GPU) bool { return slices.Contains(gpus, g) }) {
				s.fail(a)
			}
		}
		s.remove(gpus)
	}
	if s.c.Observe != nil {
		s.c.Observe(Event{At: s.now, What: what, On: gpus, Node: ch.Node})
	}
}

// fail makes a job wait that has lost a rank. Its progress is kept: it saves its state as often as that costs nothing.
func (s *simulation) fail(a *Active) {
	s.tell("fail", a, a.On)
	s.release(a)
	a.Stops++
	s.running = remove(s.running, a)
	s.waiting = insert(s.waiting, a)
	if a.course != nil {
		a.course.Place(s.now, nil, 0)
	}
	s.repace([]*Active{a})
}
