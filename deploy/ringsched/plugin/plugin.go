// Package plugin is a kube-scheduler plugin for placement hints. It evaluates the domains of all
// levels in one scheduling cycle, prefers the one with the fastest predicted AllReduce, and
// annotates each pod with its location.
//
// By itself, kube-scheduler supports a single, required topology level per gang. Pod groups without
// a hint keep that behavior.
package plugin

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/component-helpers/resource"
	fwk "k8s.io/kube-scheduler/framework"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/feature"
	"k8s.io/kubernetes/pkg/scheduler/framework/plugins/topologyaware"
	"k8s.io/kubernetes/pkg/scheduler/util"

	"github.com/ringo-ccl/ringo/placement"
)

// Name identifies the plugin in a KubeSchedulerConfiguration.
const Name = "RingoPlacement"

// Plugin implements the extension points placementGenerate, placementScore and bind.
type Plugin struct {
	handle fwk.Handle
	stock  *topologyaware.TopologyPlacement // applies a PodGroup's native constraints
}

var (
	_ fwk.PlacementGeneratePlugin = &Plugin{}
	_ fwk.PlacementScorePlugin    = &Plugin{}
	_ fwk.BindPlugin              = &Plugin{}
)

// New creates the plugin. It has no configuration arguments.
func New(ctx context.Context, args runtime.Object, h fwk.Handle) (fwk.Plugin, error) {
	stock, err := topologyaware.New(ctx, args, h, feature.Features{})
	return &Plugin{handle: h, stock: stock}, err
}

// Name implements fwk.Plugin.
func (*Plugin) Name() string { return Name }

// hintOf returns the hint in an object's annotations, or nil if there is no hint.
func hintOf(o metav1.Object) (*placement.Hint, error) {
	text := o.GetAnnotations()[placement.HintAnnotation]
	if text == "" {
		return nil, nil
	}

	h, err := placement.ParseHint([]byte(text))
	if err != nil {
		return nil, fmt.Errorf("annotation %s: %w", placement.HintAnnotation, err)
	}
	return h, nil
}

func hintOfGroup(g fwk.PodGroupInfo) (*placement.Hint, error) {
	if g.GetPodGroup() == nil { // composite pod group
		return nil, nil
	}
	return hintOf(g.GetPodGroup())
}

// maxCandidates limits the domains proposed per preferred level, because the scheduler simulates
// each of them. The tightest fits are kept.
const maxCandidates = 64

// GeneratePlacements proposes the domains that have enough free capacity and satisfy both the hint
// and the pod group's native constraints.
func (p *Plugin) GeneratePlacements(
	ctx context.Context, state fwk.PodGroupCycleState, g fwk.PodGroupInfo, parent *fwk.Placement,
) (*fwk.GeneratePlacementsResult, *fwk.Status) {
	allowed, status := p.stock.GeneratePlacements(ctx, state, g, parent)
	h, err := hintOfGroup(g)
	switch {
	case err != nil:
		return nil, fwk.NewStatus(fwk.UnschedulableAndUnresolvable, err.Error())
	case h == nil || !status.IsSuccess() || len(g.GetUnscheduledPods()) == 0:
		return allowed, status
	}

	members, err := p.handle.SnapshotSharedLister().PodGroupStates().Get(g.GetNamespace(), g.GetName())
	if err != nil {
		return nil, fwk.AsStatus(err)
	}
	running := map[string]bool{} // nodes that already host a member of the gang
	for _, pod := range members.ScheduledPods() {
		running[pod.Spec.NodeName] = true
	}

	minPods := h.Min / max(h.RanksPerPod, 1)
	needed := max(minPods-len(members.ScheduledPods()), 1)
	pod := g.GetUnscheduledPods()[0] // stands for all pods of the gang

	result := &fwk.GeneratePlacementsResult{}
	for _, within := range allowed.Placements {
		result.Placements = append(result.Placements, candidates(h, within, running, pod, needed)...)
	}
	return result, nil
}

// candidates returns the domains inside within that can hold needed copies of pod.
func candidates(h *placement.Hint, within *fwk.Placement, running map[string]bool, pod *v1.Pod, needed int) (all []*fwk.Placement) {
	requests := resource.PodRequests(pod, resource.PodResourcesOptions{})
	locations := make([]string, len(within.Nodes))
	free := map[fwk.NodeInfo]int{}
	for i, n := range within.Nodes {
		locations[i] = placement.LocationFromLabels(n.Node().Name, n.Node().Labels, h)
		free[n] = podCapacity(n, requests)
	}

	var outermost []*fwk.Placement
	for level, pref := range h.Levels {
		outermost = domains(h, level, within, locations, running)
		fitting := tightestFirst(outermost, free, needed)

		// No outer level can stand in for a required one, so all its domains are kept.
		if pref.Required {
			all = append(all, fitting...)
			break
		}
		all = append(all, fitting[:min(len(fitting), maxCandidates)]...)
	}

	if all == nil {
		return outermost // lets the scheduler report the reason or preempt other pods
	}
	return all
}

// tightestFirst returns the domains with room for the needed pods, by increasing capacity.
func tightestFirst(domains []*fwk.Placement, free map[fwk.NodeInfo]int, needed int) (fitting []*fwk.Placement) {
	capacity := map[*fwk.Placement]int{}
	for _, d := range domains {
		for _, n := range d.Nodes {
			capacity[d] += free[n]
		}
		if capacity[d] >= needed {
			fitting = append(fitting, d)
		}
	}

	slices.SortStableFunc(fitting, func(a, b *fwk.Placement) int { return cmp.Compare(capacity[a], capacity[b]) })
	return fitting
}

// domains returns the domains of level that contain all nodes in running. locations[i] is the
// location of within.Nodes[i]. An unlabeled node belongs to no intermediate domain.
func domains(h *placement.Hint, level int, within *fwk.Placement, locations []string, running map[string]bool) (all []*fwk.Placement) {
	byName := map[string]*fwk.Placement{}
	numRunning := map[string]int{}
	for i, n := range within.Nodes {
		name := "all" // at the last level, the cluster
		if level < len(h.Levels)-1 {
			name = placement.Domain(locations[i], h.Levels[level].Name)
		}
		if name == "" {
			continue
		}

		d := byName[name]
		if d == nil {
			d = &fwk.Placement{Name: within.Name + " " + name}
			byName[name] = d
			all = append(all, d)
		}
		d.Nodes = append(d.Nodes, n)
		if running[n.Node().Name] {
			numRunning[name]++
		}
	}

	if len(running) == 0 {
		return all
	}
	for name, d := range byName {
		if numRunning[name] == len(running) {
			return []*fwk.Placement{d}
		}
	}
	return nil
}

// podCapacity returns how many more pods with the given requests fit on n.
func podCapacity(n fwk.NodeInfo, requests v1.ResourceList) int {
	allocatable, requested := n.GetAllocatable(), n.GetRequested()
	fits := int64(allocatable.GetAllowedPodNumber() - len(n.GetPods()))

	for name, q := range requests {
		perPod := q.Value()
		var free int64
		switch name {
		case v1.ResourceCPU:
			perPod = q.MilliValue()
			free = allocatable.GetMilliCPU() - requested.GetMilliCPU()
		case v1.ResourceMemory:
			free = allocatable.GetMemory() - requested.GetMemory()
		case v1.ResourceEphemeralStorage:
			free = allocatable.GetEphemeralStorage() - requested.GetEphemeralStorage()
		default:
			free = allocatable.GetScalarResources()[name] - requested.GetScalarResources()[name]
		}

		if perPod > 0 {
			fits = min(fits, free/perPod)
		}
	}
	return int(max(fits, 0))
}

// levelPenalty multiplies the predicted time for each level that a gang spans. The prediction is for
// an idle network, but more jobs share the links of outer levels.
const levelPenalty = 1.15

// ScorePlacement returns the gang's predicted AllReduce time in nanoseconds, divided by the number
// of ranks. Lower is better; NormalizePlacementScore inverts the scale.
func (p *Plugin) ScorePlacement(
	_ context.Context, _ fwk.PlacementCycleState, g fwk.PodGroupInfo, a *fwk.PodGroupAssignments,
) (int64, *fwk.Status) {
	h, err := hintOfGroup(g)
	if err != nil || h == nil {
		return 0, nil // GeneratePlacements reports invalid hints
	}

	members, err := p.handle.SnapshotSharedLister().PodGroupStates().Get(g.GetNamespace(), g.GetName())
	if err != nil {
		return 0, fwk.AsStatus(err)
	}

	var names []string // node name by pod
	for _, pod := range members.ScheduledPods() {
		names = append(names, pod.Spec.NodeName)
	}
	for _, pod := range a.ProposedAssignments {
		names = append(names, pod.GetNodeName())
	}

	t, ranks, err := p.topology(h, names)
	if err != nil {
		return 0, fwk.AsStatus(err)
	}

	penalty := math.Pow(levelPenalty, float64(t.CommonLevel(ranks)))
	seconds := t.AllReduce(ranks, h.Job()).Seconds * penalty
	return int64(math.Ceil(seconds * 1e9 / float64(len(ranks)))), nil
}

// topology builds a topology and a placement from the node name of each pod.
func (p *Plugin) topology(h *placement.Hint, names []string) (*placement.Topology, placement.Placement, error) {
	var nodes []placement.Node
	index := map[string]int{} // in nodes, by name
	var ranks placement.Placement

	for _, name := range names {
		if _, ok := index[name]; !ok {
			info, err := p.handle.SnapshotSharedLister().NodeInfos().Get(name)
			if err != nil {
				return nil, nil, err
			}
			index[name] = len(nodes)
			nodes = append(nodes, placement.Node{Name: name, Location: nodePath(h, info.Node()), NICs: h.NICs})
		}
		ranks = append(ranks, slices.Repeat([]int{index[name]}, max(h.RanksPerPod, 1))...)
	}

	t, err := h.Topology(nodes)
	return t, ranks, err
}

// nodePath returns the domains of node in the form of placement.Node.Location.
func nodePath(h *placement.Hint, node *v1.Node) string {
	location := placement.LocationFromLabels(node.Name, node.Labels, h)

	var domains []string
	for _, pref := range slices.Backward(h.Levels[1 : len(h.Levels)-1]) {
		// The last element of the prefix is the level's own, as in "rack=r7".
		_, domain, _ := strings.Cut(path.Base(placement.Domain(location, pref.Name)), "=")
		if domain == "" { // an unlabeled node gets a domain of its own
			domain = "none-" + node.Name
		}
		domains = append(domains, domain)
	}
	return strings.Join(domains, "/")
}

// PlacementScoreExtensions implements fwk.PlacementScorePlugin.
func (p *Plugin) PlacementScoreExtensions() fwk.PlacementScoreExtensions { return p }

// NormalizePlacementScore gives the fastest placement the highest score.
func (p *Plugin) NormalizePlacementScore(
	_ context.Context, _ fwk.PodGroupCycleState, _ fwk.PodGroupInfo, scores []fwk.PlacementScore,
) *fwk.Status {
	fastest := int64(math.MaxInt64)
	for _, s := range scores {
		fastest = min(fastest, s.Score)
	}

	for i, s := range scores {
		if s.Score > 0 {
			scores[i].Score = int64(float64(fwk.MaxScore) * float64(fastest) / float64(s.Score))
		}
	}
	return nil
}

// Bind binds a pod whose group has a hint and annotates the pod with its location. The annotation
// is set before the pod starts, so the downward API can expose it without RBAC permissions.
func (p *Plugin) Bind(ctx context.Context, _ fwk.CycleState, pod *v1.Pod, node string) *fwk.Status {
	// Skip leaves the pod to the default binder.
	g := pod.Spec.SchedulingGroup
	if g == nil || g.PodGroupName == nil {
		return fwk.NewStatus(fwk.Skip)
	}

	group, err := p.handle.PodGroupManager().PodGroups().Get(pod.Namespace, *g.PodGroupName)
	if err != nil {
		return fwk.NewStatus(fwk.Skip)
	}
	h, err := hintOf(group)
	if err != nil || h == nil {
		return fwk.NewStatus(fwk.Skip)
	}

	// Binding is asynchronous, so the snapshot may already belong to the next scheduling cycle.
	n, err := p.handle.SharedInformerFactory().Core().V1().Nodes().Lister().Get(node)
	if err != nil {
		return fwk.NewStatus(fwk.Skip)
	}

	location := placement.LocationFromLabels(node, n.Labels, h)
	err = util.BindPod(ctx, p.handle.ClientSet(), &v1.Binding{
		ObjectMeta: metav1.ObjectMeta{
			Namespace:   pod.Namespace,
			Name:        pod.Name,
			UID:         pod.UID,
			Annotations: map[string]string{placement.LocationAnnotation: location},
		},
		Target: v1.ObjectReference{Kind: "Node", Name: node},
	})
	if err != nil {
		return fwk.AsStatus(err)
	}
	return nil
}
