// Package plugin has kube-scheduler follow placement hints: it tries the domains of all levels of a hint in one pass, takes
// the one in which the gang's AllReduce is fastest, and tells each pod its place in the cluster.
//
// kube-scheduler itself knows one level for a gang, which must be. Pod groups without a hint are placed as by
// kube-scheduler.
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
	"github.com/ringo-ccl/ringo/placement/render"
)

// Name is what the plug-in is called in a KubeSchedulerConfiguration.
const Name = "RingoPlacement"

// Plugin implements the extension points placementGenerate, placementScore and bind.
type Plugin struct {
	handle fwk.Handle
	stock  *topologyaware.TopologyPlacement // for pod groups' own constraints
}

var (
	_ fwk.PlacementGeneratePlugin = &Plugin{}
	_ fwk.PlacementScorePlugin    = &Plugin{}
	_ fwk.BindPlugin              = &Plugin{}
)

// New makes the plug-in. It takes no arguments from the configuration.
func New(ctx context.Context, args runtime.Object, h fwk.Handle) (fwk.Plugin, error) {
	stock, err := topologyaware.New(ctx, args, h, feature.Features{})
	return &Plugin{handle: h, stock: stock}, err
}

// Name implements fwk.Plugin.
func (*Plugin) Name() string { return Name }

// hintOf is the hint on an object, or nil if it has none.
func hintOf(o metav1.Object) (*placement.Hint, error) {
	text := o.GetAnnotations()[render.HintAnnotation]
	if text == "" {
		return nil, nil
	}
	h, err := placement.ParseHint([]byte(text))
	if err != nil {
		return nil, fmt.Errorf("annotation %s: %w", render.HintAnnotation, err)
	}
	return h, nil
}

func hintOfGroup(g fwk.PodGroupInfo) (*placement.Hint, error) {
	if g.GetPodGroup() == nil { // a composite one
		return nil, nil
	}
	return hintOf(g.GetPodGroup())
}

// mostDomains is how many domains of a level are offered, those first that are filled best: the scheduler tries each of them.
const mostDomains = 64

// GeneratePlacements offers the domains of every level that the hint allows, if they have room, within what the pod group's own
// constraint allows.
func (p *Plugin) GeneratePlacements(ctx context.Context, state fwk.PodGroupCycleState, g fwk.PodGroupInfo, parent *fwk.Placement) (*fwk.GeneratePlacementsResult, *fwk.Status) {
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
	running := map[string]bool{} // nodes that have some of the gang already
	for _, pod := range members.ScheduledPods() {
		running[pod.Spec.NodeName] = true
	}
	needed := max(h.Min-len(members.ScheduledPods()), 1)
	result, pod := &fwk.GeneratePlacementsResult{}, g.GetUnscheduledPods()[0]
	for _, within := range allowed.Placements {
		result.Placements = append(result.Placements, offers(h, within, running, pod, needed)...)
	}
	return result, nil
}

// offers are the domains within a placement that have room for so many pods like that one.
func offers(h *placement.Hint, within *fwk.Placement, running map[string]bool, pod *v1.Pod, needed int) (all []*fwk.Placement) {
	places, free := make([]string, len(within.Nodes)), map[fwk.NodeInfo]int{}
	requests := resource.PodRequests(pod, resource.PodResourcesOptions{})
	for i, n := range within.Nodes {
		places[i], free[n] = placement.LocationFromLabels(n.Node().Name, n.Node().Labels, h), room(n, requests)
	}
	var outermost []*fwk.Placement
	for level, w := range h.Levels {
		outermost = domains(h, level, within, places, running)
		rooms, roomy := map[*fwk.Placement]int{}, []*fwk.Placement(nil)
		for _, d := range outermost {
			for _, n := range d.Nodes {
				rooms[d] += free[n]
			}
			if rooms[d] >= needed {
				roomy = append(roomy, d)
			}
		}
		slices.SortStableFunc(roomy, func(a, b *fwk.Placement) int { return cmp.Compare(rooms[a], rooms[b]) })
		if !w.Required && len(roomy) > mostDomains {
			roomy = roomy[:mostDomains]
		}
		if all = append(all, roomy...); w.Required {
			break
		}
	}
	if all == nil {
		all = outermost // for the scheduler to say why, and to make room if the gang may preempt others
	}
	return all
}

// domains are the domains of a level that have all nodes on which the gang runs already. A node that no label puts into a domain is
// in none, but for the whole. places are the nodes'.
func domains(h *placement.Hint, level int, within *fwk.Placement, places []string, running map[string]bool) (all []*fwk.Placement) {
	byName, has := map[string]*fwk.Placement{}, map[string]int{}
	for i, n := range within.Nodes {
		name := "all"
		if level < len(h.Levels)-1 {
			name = placement.Domain(places[i], h.Levels[level].Name)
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
			has[name]++
		}
	}
	if len(running) == 0 {
		return all
	}
	for name, d := range byName {
		if has[name] == len(running) {
			return []*fwk.Placement{d}
		}
	}
	return nil
}

// room is for how many pods with these requests there is room on a node.
func room(n fwk.NodeInfo, requests v1.ResourceList) int {
	has, taken := n.GetAllocatable(), n.GetRequested()
	fits := int64(has.GetAllowedPodNumber() - len(n.GetPods()))
	for name, q := range requests {
		var free, each int64
		switch name {
		case v1.ResourceCPU:
			free, each = has.GetMilliCPU()-taken.GetMilliCPU(), q.MilliValue()
		case v1.ResourceMemory:
			free, each = has.GetMemory()-taken.GetMemory(), q.Value()
		case v1.ResourceEphemeralStorage:
			free, each = has.GetEphemeralStorage()-taken.GetEphemeralStorage(), q.Value()
		default:
			free, each = has.GetScalarResources()[name]-taken.GetScalarResources()[name], q.Value()
		}
		if each > 0 {
			fits = min(fits, free/each)
		}
	}
	return int(max(fits, 0))
}

// ScorePlacement is the predicted time of one AllReduce among all of the gang, in nanoseconds for each rank.
// NormalizePlacementScore turns it round.
func (p *Plugin) ScorePlacement(_ context.Context, _ fwk.PlacementCycleState, g fwk.PodGroupInfo, a *fwk.PodGroupAssignments) (int64, *fwk.Status) {
	h, err := hintOfGroup(g)
	if err != nil || h == nil {
		return 0, nil // GeneratePlacements has said what is wrong
	}
	members, err := p.handle.SnapshotSharedLister().PodGroupStates().Get(g.GetNamespace(), g.GetName())
	if err != nil {
		return 0, fwk.AsStatus(err)
	}
	var names []string // the nodes of the ranks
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
	seconds := t.AllReduce(ranks, placement.Order(t, ranks), h.Bytes)
	return int64(math.Ceil(seconds * 1e9 / float64(len(ranks)))), nil
}

// topology is the nodes of the ranks, and where each rank is among them.
func (p *Plugin) topology(h *placement.Hint, names []string) (*placement.Topology, placement.Placement, error) {
	at, nodes := map[string]int{}, []placement.Node(nil)
	var ranks placement.Placement
	for _, name := range names {
		if _, ok := at[name]; !ok {
			info, err := p.handle.SnapshotSharedLister().NodeInfos().Get(name)
			if err != nil {
				return nil, nil, err
			}
			place := placement.LocationFromLabels(name, info.Node().Labels, h)
			var domains []string
			for _, w := range slices.Backward(h.Levels[1 : len(h.Levels)-1]) {
				_, domain, _ := strings.Cut(path.Base(placement.Domain(place, w.Name)), "=")
				domains = append(domains, cmp.Or(domain, "none-"+name)) // what no label tells is shared with nobody
			}
			at[name] = len(nodes)
			nodes = append(nodes, placement.Node{Name: name, Location: strings.Join(domains, "/")})
		}
		ranks = append(ranks, at[name])
	}
	t, err := h.Topology(nodes)
	return t, ranks, err
}

// PlacementScoreExtensions implements fwk.PlacementScorePlugin.
func (p *Plugin) PlacementScoreExtensions() fwk.PlacementScoreExtensions { return p }

// NormalizePlacementScore gives the fastest placement the highest score.
func (p *Plugin) NormalizePlacementScore(_ context.Context, _ fwk.PodGroupCycleState, _ fwk.PodGroupInfo, scores []fwk.PlacementScore) *fwk.Status {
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

// Bind binds a pod of a gang with a hint, with an annotation that says where it is. What a binding carries is on the pod
// before it starts, so its program finds it in a variable, and needs no rights.
func (p *Plugin) Bind(ctx context.Context, _ fwk.CycleState, pod *v1.Pod, node string) *fwk.Status {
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
	n, err := p.handle.SharedInformerFactory().Core().V1().Nodes().Lister().Get(node) // the snapshot is the next gang's already
	if err != nil {
		return fwk.NewStatus(fwk.Skip)
	}
	err = util.BindPod(ctx, p.handle.ClientSet(), &v1.Binding{
		ObjectMeta: metav1.ObjectMeta{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID,
			Annotations: map[string]string{render.LocationAnnotation: placement.LocationFromLabels(node, n.Labels, h)}},
		Target: v1.ObjectReference{Kind: "Node", Name: node},
	})
	if err != nil {
		return fwk.AsStatus(err)
	}
	return nil
}
