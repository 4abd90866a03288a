package sim

import (
	"cmp"
	"fmt"
	"slices"
)

// Change is a scheduled failure, recovery or cancellation. Changes may be listed in any order.
type Change struct {
	At   Time
	Node string
	GPU  int // index within the node, or -1 for all of its GPUs
	// Up brings the GPUs online instead of taking them offline. If the earliest change to a GPU has
	// Up set, and no other GPU of its node failed before, the GPU starts offline.
	Up bool
	// Job, if Node is empty, is the [Job.Label] of a job that loses a rank. The job is requeued and
	// resumes from its last checkpoint.
	Job string
	// Cancel cancels Job instead. It has no effect unless the job is queued or running.
	Cancel bool
}

// queueChanges validates the configured changes and queues an event for each. It takes the GPUs that
// join the cluster later offline.
func (s *simulation) queueChanges() error {
	changes := slices.Clone(s.config.Changes) // the caller's slice must keep its order
	slices.SortStableFunc(changes, func(a, b Change) int { return cmp.Compare(a.At, b.At) })
	s.config.Changes = changes

	cluster := s.config.Cluster
	failedBefore := map[string]bool{} // by node name
	for i, change := range changes {
		s.events.add(event{at: change.At, kind: changeEvent, seq: i})
		if change.Node == "" {
			continue
		}

		node := cluster.nodeNamed(change.Node)
		if node < 0 {
			return fmt.Errorf("sim: a change refers to the unknown node %q, want a name such as %q", change.Node, cluster.Nodes[0].Name)
		}
		if gpus := cluster.Nodes[node].GPUs; change.GPU >= gpus {
			return fmt.Errorf("sim: a change refers to GPU %d of node %q, want 0 to %d", change.GPU, change.Node, gpus-1)
		}

		// GPUs that come up on a node that has never failed are new, so they are offline until then.
		if !change.Up {
			failedBefore[change.Node] = true
		} else if !failedBefore[change.Node] {
			s.takeOffline(s.gpusOf(&change))
		}
	}
	return nil
}

// publishOffline reports the GPUs that start offline, with one event for each node that has any.
func (s *simulation) publishOffline() {
	cluster := s.config.Cluster
	for i, node := range cluster.Nodes {
		if s.online.OnNode(i) == node.GPUs {
			continue
		}

		var gpus []GPU
		for g := cluster.FirstGPU(i); g < cluster.FirstGPU(i+1); g++ {
			if !s.online.Contains(g) {
				gpus = append(gpus, g)
			}
		}
		s.publish(Event{Type: "down", GPUs: gpus, Node: node.Name})
	}
}

// applyChange applies a node or GPU failure or recovery, a rank failure or a cancellation.
func (s *simulation) applyChange(change *Change) {
	if change.Node == "" {
		s.applyJobChange(change)
		return
	}

	gpus := s.gpusOf(change)
	if change.Up {
		s.bringOnline(gpus)
		s.publish(Event{Type: "up", GPUs: gpus, Node: change.Node})
		return
	}

	// The failed jobs return their GPUs to the free pool, so they must fail before the GPUs leave it.
	s.failJobsOn(gpus)
	s.takeOffline(gpus)
	s.publish(Event{Type: "down", GPUs: gpus, Node: change.Node})
}

// applyJobChange cancels or fails the jobs with the label change.Job. A queued job has no rank to lose.
func (s *simulation) applyJobChange(change *Change) {
	unfinished := slices.Concat(s.running.All(), s.waiting.All()) // a copy, since cancel and fail modify the lists
	for _, j := range unfinished {
		if j.Label() != change.Job {
			continue
		}
		if change.Cancel {
			s.cancel(j)
		} else if !j.Waiting() {
			s.fail(j)
		}
	}
}

// gpusOf returns the GPUs affected by a node change.
func (s *simulation) gpusOf(change *Change) []GPU {
	cluster := s.config.Cluster
	node := cluster.nodeNamed(change.Node)
	wholeNode := change.GPU < 0

	var gpus []GPU
	for i := range cluster.Nodes[node].GPUs {
		if wholeNode || i == change.GPU {
			gpus = append(gpus, cluster.FirstGPU(node)+GPU(i))
		}
	}
	return gpus
}

// failJobsOn requeues the jobs that run on any of gpus.
func (s *simulation) failJobsOn(gpus []GPU) {
	isAffected := func(g GPU) bool { return slices.Contains(gpus, g) }
	for _, j := range slices.Clone(s.running.All()) { // fail modifies the list
		if slices.ContainsFunc(j.Alloc, isAffected) {
			s.fail(j)
		}
	}
}

// takeOffline removes GPUs from service. They must not be allocated to a job.
func (s *simulation) takeOffline(gpus []GPU) {
	for _, g := range gpus {
		if !s.online.Contains(g) {
			continue
		}
		s.online.Take([]GPU{g})
		if s.free.Contains(g) {
			s.free.Take([]GPU{g})
		}
	}
}

// bringOnline puts those of gpus that are offline into service.
func (s *simulation) bringOnline(gpus []GPU) {
	for _, g := range gpus {
		if !s.online.Contains(g) {
			s.online.Release([]GPU{g})
			s.free.Release([]GPU{g})
		}
	}
}
