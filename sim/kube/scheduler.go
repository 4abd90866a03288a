package kube

import (
	"cmp"
	"context"
	"slices"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	schedulingv1beta1 "k8s.io/api/scheduling/v1beta1"
	"k8s.io/client-go/tools/events"
	"k8s.io/klog/v2"
	kubescheduler "k8s.io/kubernetes/pkg/scheduler"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/remote"
)

// tick separates submissions and scheduling attempts, because kube-scheduler orders gangs of equal
// priority by timestamp.
const tick = time.Microsecond

// scheduler adapts kube-scheduler to [sim.Scheduler]. It acts as the API server, the kubelets and
// the job controller.
type scheduler struct {
	*api
	pods, nodes, groups *informer
	kube                *kubescheduler.Scheduler
	ctx                 context.Context // passed to kube-scheduler
	stop                context.CancelFunc
	epoch               time.Time // bubble time at simulated time zero

	cluster *sim.Cluster
	view    *sim.View // of the current call to Schedule
	hints   *hints
	node    map[string]int  // node index by name
	gpus    []int           // online GPUs per node
	total   int             // sum of gpus
	taken   map[int32]int   // allocated GPUs by pod priority
	gangs   []*gang         // unfinished jobs in submission order
	member  map[string]rank // by pod name
}

// rank identifies a pod by its gang and its index in the gang.
type rank struct {
	*gang
	index int
}

func newScheduler(c *sim.Cluster, o remote.Options, seed uint64) (*scheduler, error) {
	s := &scheduler{
		api:     &api{reasons: map[string]string{}},
		pods:    newInformer(&v1.Pod{}),
		nodes:   newInformer(&v1.Node{}),
		groups:  newInformer(&schedulingv1beta1.PodGroup{}),
		epoch:   time.Now(),
		cluster: c,
		node:    map[string]int{},
		gpus:    make([]int, len(c.Nodes)),
		taken:   map[int32]int{},
		member:  map[string]rank{},
	}

	var err error
	if s.hints, err = newHints(c, o); err != nil {
		return nil, err
	}
	profile, registry, err := configure(o, seed)
	if err != nil {
		return nil, err
	}

	initCtx, cancelInit := context.WithCancel(context.Background())
	defer cancelInit() // stops the metrics recorders, which would wake every simulated second

	factory := newFactory(s.api, s.pods, s.nodes, s.groups)
	discardEvents := func(string) events.EventRecorderLogger { return &events.FakeRecorder{} } // conditions say more
	allNodes := int32(100)
	s.kube, err = kubescheduler.New(initCtx, s.api, factory, nil, discardEvents,
		kubescheduler.WithProfiles(*profile),
		kubescheduler.WithFrameworkOutOfTreeRegistry(registry),
		kubescheduler.WithParallelism(1),
		kubescheduler.WithPercentageOfNodesToScore(&allNodes))
	if err != nil {
		return nil, err
	}

	s.ctx, s.stop = context.WithCancel(context.Background())
	for n := range c.Nodes {
		s.node[c.Nodes[n].Name] = n
		s.resize(n, c.Nodes[n].GPUs)
	}
	return s, nil
}

// close stops kube-scheduler's goroutines.
func (s *scheduler) close() {
	s.stop()
	s.kube.SchedulingQueue.Close()
	_ = s.kube.Profiles.Close()
}

// Schedule implements [sim.Scheduler].
func (s *scheduler) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	s.view = v
	time.Sleep(time.Until(s.epoch.Add(v.Now()))) // advances the bubble's clock to the simulated time

	if freed := s.sync(v); freed {
		s.retry(v.Now())
	}
	for _, j := range v.Arrived() {
		g := newGang(j)
		s.gangs = append(s.gangs, g)
		s.submit(g, v.Now())
	}

	s.runUntilIdle(v.Now())
	for s.relax(v.Now()) {
		s.runUntilIdle(v.Now())
	}

	wake := sim.Never
	for _, g := range s.gangs {
		if g.bound < g.GPUs {
			wake = min(wake, g.deadline)
			if v.Explaining(g.JobState) {
				v.Explain(g.JobState, s.reasons[g.group.Name])
			}
		}
	}
	return s.decisions(v), wake
}

// sync propagates completions, failures and recoveries to kube-scheduler. It reports whether GPUs
// may have become free.
func (s *scheduler) sync(v *sim.View) (freed bool) {
	var failed []*gang
	for _, g := range s.gangs {
		lostNode := !g.Ended && g.running && g.Waiting()
		if g.Ended || lostNode {
			freed = true
			s.withdraw(g)
		}
		if lostNode {
			failed = append(failed, g)
		}
	}
	s.gangs = slices.DeleteFunc(s.gangs, func(g *gang) bool { return g.Ended })

	for n := range s.gpus {
		if count := v.NodeGPUs(n); count != s.gpus[n] {
			freed = freed || count > s.gpus[n]
			s.resize(n, count)
		}
	}

	// Only now does kube-scheduler know which nodes are left.
	for _, g := range failed {
		s.submit(g, v.Now())
	}
	return freed
}

// resize sets the GPU capacity of node n.
func (s *scheduler) resize(n, count int) {
	s.total += count - s.gpus[n]
	s.gpus[n] = count
	s.nodes.set(nodeObject(&s.cluster.Nodes[n], s.hints.topology.Levels(), count))
}

// submit queues a new, failed or evicted gang, starting at its preferred topology level.
func (s *scheduler) submit(g *gang, now sim.Time) {
	s.hints.reset(s.view, g)
	s.create(g, now)
}

// create publishes g's objects for its current topology level.
func (s *scheduler) create(g *gang, now sim.Time) {
	time.Sleep(tick)
	g.buildObjects()
	s.hints.constrain(g, now)
	s.groups.set(g.group)

	for i, p := range g.pods {
		s.member[p.Name] = rank{g, i}
		s.pods.set(p)
	}
}

// withdraw deletes a gang's objects.
func (s *scheduler) withdraw(g *gang) {
	for _, p := range g.pods {
		delete(s.member, p.Name)
		s.pods.remove(p)
	}

	s.groups.remove(g.group)
	delete(s.reasons, g.group.Name)
	s.taken[g.priority] -= g.bound
	g.bound = 0
	g.running = false
}

// retry reactivates queued gangs by priority, then in submission order. It schedules them one at a
// time so that gangs that no longer fit can be skipped.
func (s *scheduler) retry(now sim.Time) {
	byPriority := func(a, b *gang) int { return cmp.Compare(b.priority, a.priority) }
	for _, g := range slices.SortedStableFunc(slices.Values(s.gangs), byPriority) {
		if s.activate(g) {
			s.runUntilIdle(now)
		}
	}
}

// activate moves a queued gang to the active queue, bypassing backoff, and reports whether it did.
// It skips gangs that would not fit even after preempting all lower-priority pods.
func (s *scheduler) activate(g *gang) bool {
	free := s.total
	for priority, taken := range s.taken {
		if priority >= g.priority {
			free -= taken
		}
	}

	if g.bound > 0 || g.GPUs > free {
		return false
	}

	// Activating one pod activates its whole group.
	s.kube.SchedulingQueue.Activate(klog.Background(), map[string]*v1.Pod{"": g.pods[0]})
	return true
}

// runUntilIdle runs scheduling cycles until the active queue is empty.
func (s *scheduler) runUntilIdle(now sim.Time) {
	for {
		synctest.Wait()
		s.deliver(now)
		if len(s.kube.SchedulingQueue.PodsInActiveQ()) == 0 {
			return
		}
		time.Sleep(tick)
		s.kube.ScheduleOne(s.ctx)
	}
}

// deliver applies the recorded bindings and evictions. A gang that loses any pod is resubmitted.
func (s *scheduler) deliver(now sim.Time) {
	bound, evicted := s.drain()
	for _, b := range bound {
		m := s.member[b.Name]
		p := m.pods[m.index].DeepCopy()
		p.Spec.NodeName = b.Target.Name
		p.Status.Phase = v1.PodRunning
		m.pods[m.index] = p
		m.bound += m.podSize()
		s.taken[m.priority] += m.podSize()
		s.pods.set(p)
	}

	for _, name := range evicted {
		if m, ok := s.member[name]; ok { // absent if the gang was already withdrawn
			s.withdraw(m.gang)
			s.submit(m.gang, now)
		}
	}

	// The evictions may have freed more than the preempting gang needs.
	if len(evicted) > 0 {
		for _, g := range s.gangs {
			s.activate(g)
		}
	}
}

// relax resubmits gangs whose deadline has passed at the next topology level, and reports whether
// there were any.
func (s *scheduler) relax(now sim.Time) (changed bool) {
	for _, g := range s.gangs {
		if g.bound < g.GPUs && g.deadline <= now {
			s.withdraw(g)
			g.levels = g.levels[1:]
			s.create(g, now)
			changed = true
		}
	}
	return changed
}

// decisions returns the decisions that start fully bound gangs and preempt evicted ones.
func (s *scheduler) decisions(v *sim.View) (decisions []sim.Decision) {
	// The simulator still counts the GPUs of evicted gangs as allocated.
	free := v.Free()
	for _, g := range s.gangs {
		if !g.running {
			free.Release(g.Alloc)
		}
	}

	for _, g := range s.gangs {
		switch {
		case g.running:
		case g.bound == g.GPUs:
			g.running = true
			alloc := make([]sim.GPU, 0, g.GPUs)
			for _, p := range g.pods {
				alloc = free.Pick(alloc, s.node[p.Spec.NodeName], g.podSize())
			}
			decisions = append(decisions, sim.Decision{Job: g.JobState, Alloc: alloc})
		case !g.Waiting(): // evicted
			decisions = append(decisions, sim.Decision{Job: g.JobState})
		}
	}
	return decisions
}
