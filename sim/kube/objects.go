package kube

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	schedulingv1beta1 "k8s.io/api/scheduling/v1beta1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

const (
	namespace   = "default"
	gpuResource = v1.ResourceName("nvidia.com/gpu")
	// unlimited is the CPU count and memory size in GB of nodes that do not specify them.
	unlimited = 1 << 20
)

// withLabels returns a copy of t in which every level except the outermost has a node label key.
func withLabels(t *placement.Topology) (*placement.Topology, error) {
	levels := slices.Clone(t.Levels())
	levels[0].Label = v1.LabelHostname
	for i := 1; i < len(levels); i++ {
		levels[i].Label = cmp.Or(levels[i].Label, "ringo-ccl.github.io/"+levels[i].Name)
	}
	levels[len(levels)-1].Label = ""
	return placement.NewTopology(levels, t.Nodes())
}

// nodeObject returns the Kubernetes object for n with count GPUs.
func nodeObject(n *sim.Node, levels []placement.Level, count int) *v1.Node {
	o := &v1.Node{ObjectMeta: metav1.ObjectMeta{Name: n.Name, Labels: map[string]string{v1.LabelHostname: n.Name}}}

	// Use full paths as values, since domain names need not be unique.
	location := strings.Split(n.Location, "/")
	cluster := len(levels) - 1
	for i := 1; i < cluster; i++ {
		o.Labels[levels[i].Label] = strings.Join(location[:cluster-i], ".")
	}

	const maxPods = 110 // the kubelet's default
	o.Status.Allocatable = resources(count, cmp.Or(n.CPUs, unlimited), cmp.Or(n.MemoryGB, unlimited))
	o.Status.Allocatable[v1.ResourcePods] = *resource.NewQuantity(maxPods, resource.DecimalSI)
	o.Status.Capacity = o.Status.Allocatable
	return o
}

// resources returns a resource list, omitting CPU and memory if they are zero.
func resources(count int, cpus, memoryGB float64) v1.ResourceList {
	l := v1.ResourceList{gpuResource: *resource.NewQuantity(int64(count), resource.DecimalSI)}
	if cpus > 0 {
		l[v1.ResourceCPU] = *resource.NewMilliQuantity(int64(math.Ceil(cpus*1000)), resource.DecimalSI)
	}
	if memoryGB > 0 {
		l[v1.ResourceMemory] = *resource.NewQuantity(int64(math.Ceil(memoryGB*1e9)), resource.DecimalSI)
	}
	return l
}

// gang holds a job's Kubernetes objects and scheduling state.
//
//	 submit           all pods bound          decisions
//	-------> queued -----------------> bound -----------> running ---> ended
//	         ^  |  ^                     |                   |
//	         +--+  +---------------------+-------------------+
//	  deadline passed:        a pod is evicted or its node fails:
//	  next topology level     start again at the preferred level
type gang struct {
	*sim.JobState
	priority    int32
	submissions int // makes object names unique across resubmissions
	group       *schedulingv1beta1.PodGroup
	pods        []*v1.Pod // in rank order
	bound       int       // GPUs of the bound pods
	running     bool      // the allocation was reported to the simulator

	hint     *placement.Hint        // nil if the job has no hint
	levels   []placement.Preference // topology levels left to try, current one first
	deadline sim.Time               // time to fall back to the next level
}

func newGang(j *sim.JobState) *gang {
	// Kubernetes limits user-defined priorities to 1e9.
	priority := max(math.MinInt32, min(math.Round(j.Priority), 1e9))
	return &gang{JobState: j, priority: int32(priority)}
}

// podSize returns the number of GPUs of each pod.
func (g *gang) podSize() int { return max(g.GPUsPerPod, 1) }

// buildObjects builds the pod group and pods for a new submission.
func (g *gang) buildObjects() {
	g.submissions++
	name := fmt.Sprintf("job%d.%d", g.ID, g.submissions)
	meta := func(name string) metav1.ObjectMeta {
		return metav1.ObjectMeta{Namespace: namespace, Name: name, UID: types.UID(name), CreationTimestamp: metav1.Now()}
	}

	size := g.podSize()
	g.pods = make([]*v1.Pod, g.GPUs/size)
	g.group = &schedulingv1beta1.PodGroup{ObjectMeta: meta(name)}
	g.group.Spec.SchedulingPolicy.Gang = &schedulingv1beta1.GangSchedulingPolicy{MinCount: int32(len(g.pods))}
	g.group.Spec.DisruptionMode = &schedulingv1beta1.DisruptionMode{All: &schedulingv1beta1.AllDisruptionMode{}}
	g.group.Spec.Priority = &g.priority

	perPod := v1.ResourceRequirements{Requests: resources(size, g.CPUs*float64(size), g.MemoryGB*float64(size))}
	for i := range g.pods {
		p := &v1.Pod{ObjectMeta: meta(fmt.Sprintf("%s-%d", name, i))}
		p.Spec = v1.PodSpec{
			SchedulerName:   v1.DefaultSchedulerName,
			Priority:        &g.priority,
			SchedulingGroup: &v1.PodSchedulingGroup{PodGroupName: &name},
			Containers:      []v1.Container{{Name: "rank", Resources: perPod}},
		}
		g.pods[i] = p
	}
}
