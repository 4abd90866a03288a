package render

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/placement"
)

const (
	// GroupLabel is set to the manifest's name on every pod that runs ranks.
	GroupLabel = "ringo-ccl.github.io/group"
	// PodGroupAPI is the API version of kube-scheduler's gangs.
	PodGroupAPI = "scheduling.k8s.io/v1beta1"
)

type fields = map[string]any

// patch sets the output to a copy of the manifest that has the changes common to all schedulers and
// those made by edit.
func (r *request) patch(edit func(*jobspec.Manifest)) error {
	m, err := r.Manifest.Original()
	if err != nil {
		return err
	}

	if !m.InheritsEnvironment() {
		r.unsupported("Locations and the check at run time. Ranks that start through SSH do not get the container's variables; " +
			"have the command that mpirun starts load them from /proc/1/environ.")
	}

	for _, set := range m.Sets {
		if set.Pod.Metadata.Labels[GroupLabel] != "" {
			return errors.New("the manifest already contains a hint; pass the original manifest")
		}
		set.Template.At("metadata", "labels", GroupLabel).Set(m.Name)
		for _, container := range set.RankContainers() {
			r.addVariables(container.At("env"))
		}
	}
	edit(m)
	if r.conflict != nil { // recorded during edit by set
		return r.conflict
	}

	text, err := m.Encode()
	if err != nil {
		return err
	}
	r.out.Manifest = m
	r.out.Text = r.comments() + text
	r.out.Labels = slices.DeleteFunc(r.out.Labels, func(label string) bool { return label == "" })
	return nil
}

// set sets a field. If the user gave it another value, the patch fails, unless that value only names
// the default scheduler.
func (r *request) set(o jobspec.Object, key, value string) {
	old := o.Text(key)
	chosenByUser := old != "" && old != "default-scheduler"
	if chosenByUser && old != value {
		r.conflict = fmt.Errorf("the manifest sets %s to %s, but the hint needs %s; remove it or choose another --for", key, old, value)
	}
	o.At(key).Set(value)
}

// addVariables passes the hint and the location to the ranks, unless the user already does.
func (r *request) addVariables(env jobspec.Object) {
	has := func(name string) bool {
		return slices.ContainsFunc(env.Items(), func(v jobspec.Object) bool { return v.Text("name") == name })
	}
	addField := func(name, path string) {
		if !has(name) {
			env.Append(fields{"name": name, "valueFrom": fields{"fieldRef": fields{"fieldPath": path}}})
		}
	}

	if !has("RINGO_HINT") {
		env.Append(fields{"name": "RINGO_HINT", "value": r.Compact()})
	}
	if has("RINGO_PLACE") {
		return
	}

	addField("RINGO_NODE", "spec.nodeName")
	// The rest applies if the pod may not read its node's labels. RINGO_PLACE comes last, because
	// $(NAME) can refer only to earlier variables.
	addField("TOPOLOGY_ZONE", "metadata.labels['topology.kubernetes.io/zone']")
	env.Append(fields{"name": "RINGO_PLACE", "value": "zone=$(TOPOLOGY_ZONE)/node=$(RINGO_NODE)"})
}

// labeledLevels returns the feasible levels that can be expressed with node labels, innermost first.
// The last is the required level or the cluster, which has no label.
func (r *request) labeledLevels() (levels []placement.Preference, err error) {
	for _, pref := range r.FeasibleLevels() {
		switch {
		case r.isCluster(pref):
			pref.Label = ""
		case pref.Label == "" && pref.Required:
			return nil, errNoLabel(pref.Name)
		case pref.Label == "":
			r.unsupported("Preference for one %s, because that level has no node label.", pref.Name)
			continue
		}
		levels = append(levels, pref)
	}
	return levels, nil
}

func errNoLabel(level string) error {
	return fmt.Errorf("level %s has no node label in the topology; the scheduler requires one", level)
}

// confinement returns the one of levels to which a scheduler that has only hard constraints confines the
// gang: the innermost that has room now, or else the last.
func (r *request) confinement(levels []placement.Preference) placement.Preference {
	last := levels[len(levels)-1]
	if r.FitsIn == "" {
		return last
	}

	for _, pref := range levels[:len(levels)-1] {
		if r.levelIndex(pref.Name) >= r.levelIndex(r.FitsIn) {
			r.unsupported("Falling back. One %s appears to have room; if none has, the job waits for one.", pref.Name)
			return pref
		}
	}
	return last
}

// minNodesScored is the size of a cluster up to which kube-scheduler scores all nodes for a pod.
const minNodesScored = 100

// affinity expresses the hint with pod affinity, which every Kubernetes version supports.
func affinity(r *request) error {
	levels, err := r.labeledLevels()
	if err != nil {
		return err
	}
	best, last := levels[0], levels[len(levels)-1]

	r.unsupported("Gang scheduling. Pod affinity places pods one at a time, so a job that does not fit holds " +
		"resources while it waits, and two such jobs can deadlock. Use --for kueue, volcano or podgroup if available.")
	if last.Label != "" {
		r.unsupported("Choosing another %s. The first pod selects it, and the rest stay pending if it is full.", last.Name)
	}
	if len(r.Cluster.Nodes) > minNodesScored {
		r.unsupported("Reliable preferences among more than %d nodes, of which kube-scheduler scores only a sample for each pod. "+
			`Use a gang scheduler or "require", or set percentageOfNodesToScore to 100.`, minNodesScored)
	}
	r.unsupportedMinAndSegments()
	r.unsupportedWait()
	r.unsupportedRepeatedNames(last)

	r.out.Level = last.Name
	r.out.Labels = []string{best.Label, last.Label}
	return r.patch(func(m *jobspec.Manifest) {
		for _, set := range m.Sets {
			if last.Label != "" {
				set.Template.At("spec", "affinity", "podAffinity", required).Append(r.affinityTerm(last.Label))
			}
			r.addPreferences(set, last)
		}
	})
}

// unsupportedRepeatedNames notes each level up to outer at which two domains have the same name, such as a rack r1 in
// each of two zones. Ringo tells such racks apart by their zones. kube-scheduler compares only the values of one label,
// so it takes them for a single rack.
func (r *request) unsupportedRepeatedNames(outer placement.Preference) {
	for _, pref := range r.Levels[nodeLevel+1 : r.levelIndex(outer.Name)+1] {
		if first, second := r.domainsWithOneName(pref); first != "" {
			r.unsupported("Telling %s from %s, because kube-scheduler compares only the label %s. Give each %s a value of its own.",
				first, second, pref.Label, pref.Name)
		}
	}
}

// domainsWithOneName returns two domains that have the same value of the label of pref, or "" if there are none.
func (r *request) domainsWithOneName(pref placement.Preference) (first, second string) {
	domainOf := map[string]string{} // by the value of the label
	for _, n := range r.Cluster.Nodes {
		value := n.Labels[pref.Label]
		if value == "" {
			continue
		}

		location := placement.LocationFromLabels(n.Name, n.Labels, r.Hint)
		domain := placement.Domain(location, pref.Name)
		if earlier, seen := domainOf[value]; seen && earlier != domain {
			return earlier, domain
		}
		domainOf[value] = domain
	}
	return "", ""
}

// The two lists of an affinity.
const (
	required  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferred = "preferredDuringSchedulingIgnoredDuringExecution"
)

// affinityTerm selects the nodes that share the value of label with another pod of the same ranks.
func (r *request) affinityTerm(label string) fields {
	term := fields{
		"topologyKey":   label,
		"labelSelector": fields{"matchLabels": fields{GroupLabel: r.Manifest.Name}},
	}
	if r.Manifest.Groups > 1 {
		term["matchLabelKeys"] = []string{r.Manifest.GroupLabel}
	}
	return term
}

// addPreferences attracts the pods to each other at every level inside outer, so that they use few
// domains of each.
func (r *request) addPreferences(set *jobspec.PodSet, outer placement.Preference) {
	const maxWeight = 100

	for _, pref := range r.Levels[:r.levelIndex(outer.Name)] {
		if pref.Label != "" {
			term := fields{"weight": maxWeight, "podAffinityTerm": r.affinityTerm(pref.Label)}
			set.Template.At("spec", "affinity", "podAffinity", preferred).Append(term)
		}
	}

	// Pod affinity does not affect the first pod, which could start in a domain that is too small. The
	// hinted nodes hold only one group.
	nodeLabel := r.Levels[nodeLevel].Label
	if len(r.Nodes) > 0 && nodeLabel != "" && r.Manifest.Groups == 1 {
		term := fields{"matchExpressions": []fields{{"key": nodeLabel, "operator": "In", "values": r.hostLabels()}}}
		set.Template.At("spec", "affinity", "nodeAffinity", preferred).Append(fields{"weight": maxWeight, "preference": term})
	}
}

// hostLabels returns the values of the node level's label on the hinted nodes.
func (r *request) hostLabels() (values []string) {
	labels := map[string]string{}
	for _, n := range r.Cluster.Nodes {
		labels[n.Name] = n.Labels[r.Levels[nodeLevel].Label]
	}

	for _, node := range r.Nodes {
		values = append(values, cmp.Or(labels[node], node))
	}
	return slices.Compact(values) // the ranks of a node are consecutive
}

// addPodGroup makes the pods a gang that is confined to one value of label, if it is not empty.
func (r *request) addPodGroup(m *jobspec.Manifest, label string) {
	group := m.Add(PodGroupAPI, "PodGroup")
	group.At("spec", "schedulingPolicy", "gang", "minCount").Set(m.Pods())
	if label != "" {
		group.At("spec", "schedulingConstraints", "topology").Append(fields{"key": label})
	}
	group.At("spec", "disruptionMode", "all").Set(fields{})
	copyPriority(m, group)

	for _, set := range m.Sets {
		r.set(set.Template.At("spec", "schedulingGroup"), "podGroupName", m.Name)
	}
}

// copyPriority gives a pod group the priority of its pods.
func copyPriority(m *jobspec.Manifest, group jobspec.Object) {
	if class := m.Sets[0].Template.Text("spec", "priorityClassName"); class != "" {
		group.At("spec", "priorityClassName").Set(class)
	}
}

// podGroup confines a gang to one domain, because a PodGroup has only a single, required level. Affinity
// applies within that domain.
func podGroup(r *request) error {
	if err := r.Manifest.CheckGang(); err != nil {
		return err
	}
	levels, err := r.labeledLevels()
	if err != nil {
		return err
	}

	within := r.confinement(levels)
	r.out.Level = within.Name
	r.out.Labels = []string{within.Label}

	r.unsupportedMinAndSegments()
	r.unsupportedWait()
	r.unsupportedRepeatedNames(within)
	return r.patch(func(m *jobspec.Manifest) {
		r.addPodGroup(m, within.Label)
		for _, set := range m.Sets {
			r.addPreferences(set, within)
		}
	})
}

func (r *request) setScheduler(sets []*jobspec.PodSet, name string) {
	for _, set := range sets {
		r.set(set.Template.At("spec"), "schedulerName", name)
	}
}

const kueuePrefix = "kueue.x-k8s.io/"

// kueue adds topology annotations. See
// https://kueue.sigs.k8s.io/docs/concepts/topology_aware_scheduling/.
func kueue(r *request) error {
	queue := r.Manifest.Workload.Text("metadata", "labels", kueuePrefix+"queue-name")
	if queue == "" {
		return fmt.Errorf("the job has no queue, so Kueue would ignore it; set the label %squeue-name", kueuePrefix)
	}

	r.out.Queue = queue
	annotations, err := r.kueueAnnotations()
	if err != nil {
		return err
	}
	for _, set := range r.Manifest.Sets {
		for key := range set.Pod.Metadata.Annotations {
			if strings.HasPrefix(key, kueuePrefix+"podset-") {
				return fmt.Errorf("the manifest already sets %s; remove it to use the hint", key)
			}
		}
	}

	r.unsupportedMin()
	r.unsupportedWait()
	return r.patch(func(m *jobspec.Manifest) {
		m.Suspend()

		for _, set := range m.Sets {
			for _, a := range annotations {
				set.Template.At("metadata", "annotations", kueuePrefix+"podset-"+a.key).Set(a.value)
			}
		}
	})
}

type annotation struct{ key, value string }

// kueueAnnotations returns the pod set annotations without their prefix, and records their levels.
func (r *request) kueueAnnotations() ([]annotation, error) {
	topology, err := r.kueueTopology()
	if err != nil {
		return nil, err
	}
	list := []annotation{topology}

	if sets := r.Manifest.Sets; len(sets) > 1 {
		workersAndLeader := len(sets) == 2 && sets[1].Count == 1
		if workersAndLeader {
			list = append(list, annotation{"group-name", "ranks"})
		} else {
			r.unsupported("A common domain for all %d pod templates. Kueue places each on its own, except for one leader pod.", len(sets))
		}
	}

	sliceAnnotations, err := r.kueueSlices()
	if err != nil || sliceAnnotations == nil {
		return list, err
	}

	// Kueue never admits a pod set whose slices are at a higher level than its own.
	sliceLabel := r.Levels[r.levelIndex(r.SegmentIn)].Label
	ownLevel := slices.IndexFunc(r.Levels, func(pref placement.Preference) bool { return pref.Label == topology.value })
	if r.levelIndex(r.SegmentIn) > ownLevel {
		if topology.key == requiredTopology { // it keeps each segment together too
			return list, nil
		}
		r.unsupported("Preference for one %s. Kueue accepts no preferred level below that of the segments.", r.Levels[ownLevel].Name)
		list[0].value = sliceLabel
		r.out.Labels = nil
	}
	r.out.Labels = append(r.out.Labels, sliceLabel)
	return append(list, sliceAnnotations...), nil
}

const requiredTopology = "required-topology"

// kueueTopology returns the annotation for the required level, or else for the preferred one, and records it.
func (r *request) kueueTopology() (annotation, error) {
	levels, err := r.labeledLevels()
	if err != nil {
		return annotation{}, err
	}
	best, last := levels[0], levels[len(levels)-1]
	r.out.Level = last.Name

	// If no domain of the preferred level holds the job, Kueue takes the fewest. So a job that is larger
	// than all domains still prefers the outermost level that has a label.
	preferredLabel := best.Label
	for _, pref := range slices.Backward(r.Levels[:r.levelIndex(best.Name)]) {
		preferredLabel = cmp.Or(preferredLabel, pref.Label)
	}
	label := cmp.Or(last.Label, preferredLabel)
	r.out.Labels = []string{label}

	switch {
	case last.Label != "":
		if len(levels) > 1 {
			r.unsupported("Preference for one %s within one %s. Kueue accepts a required or a preferred level, but not both.",
				best.Name, last.Name)
		}
		return annotation{requiredTopology, last.Label}, nil
	case label != "":
		return annotation{"preferred-topology", label}, nil
	default:
		belowCluster := r.Levels[len(r.Levels)-2]
		return annotation{}, errNoLabel(belowCluster.Name)
	}
}

// kueueSlices returns the annotations that express the segments as slices of a pod set.
func (r *request) kueueSlices() ([]annotation, error) {
	ranksPerPod := max(r.Ranks/r.Manifest.Pods(), 1)
	if r.Segment <= 1 || ranksPerPod%r.Segment == 0 {
		return nil, nil // no segment spans two pods
	}
	wholePods := r.Segment%ranksPerPod == 0
	if len(r.Manifest.Sets) > 1 || !wholePods {
		r.unsupportedSegments()
		return nil, nil
	}

	label := r.Levels[r.levelIndex(r.SegmentIn)].Label
	if label == "" {
		return nil, errNoLabel(r.SegmentIn)
	}
	return []annotation{
		{"slice-required-topology", label},
		{"slice-size", fmt.Sprint(r.Segment / ranksPerPod)},
	}, nil
}

// volcano confines a gang to one domain in hard mode, because soft mode can scatter a job that fits in
// one. Soft mode serves a job that fits in none. Tier 1 is the level directly above the nodes. See
// https://volcano.sh/en/docs/network_topology_aware_scheduling/.
func volcano(r *request) error {
	if err := r.Manifest.CheckGang(); err != nil {
		return err
	}

	levels := r.FeasibleLevels()
	if r.levelIndex(levels[0].Name) == nodeLevel {
		r.unsupported("Placement on one node. Volcano has no tier for nodes.")
		levels = levels[1:]
		if len(levels) == 0 { // one node is required, and tier 1 comes closest
			levels = r.Levels[leafLevel : leafLevel+1]
		}
	}

	within := r.confinement(levels)
	topology := fields{"mode": "soft"}
	if !r.isCluster(within) {
		tier := r.levelIndex(within.Name)
		topology = fields{"mode": "hard", "highestTierAllowed": tier}
		r.unsupported("Level names. Volcano uses tier numbers; check with kubectl get hypernodes that tier %d is the %s.", tier, within.Name)
	}
	r.out.Level = within.Name
	r.out.Queue = r.volcanoQueue()

	r.unsupportedMinAndSegments()
	r.unsupportedWait()
	return r.patch(func(m *jobspec.Manifest) {
		if m.IsVolcanoJob() {
			r.patchVolcanoJob(m, topology)
			return
		}

		group := m.Add("scheduling.volcano.sh/v1beta1", "PodGroup")
		group.At("spec").Set(fields{"minMember": m.Pods(), "queue": r.out.Queue, "networkTopology": topology})
		copyPriority(m, group)

		r.setScheduler(m.Sets, "volcano")
		for _, set := range m.Sets {
			r.set(set.Template.At("metadata", "annotations"), "scheduling.k8s.io/group-name", m.Name)
		}
	})
}

// patchVolcanoJob sets the topology of Volcano's own Job, whose controller creates the PodGroup.
func (r *request) patchVolcanoJob(m *jobspec.Manifest, topology fields) {
	spec := m.Workload.At("spec")
	if spec.Get("networkTopology").Keys() != nil {
		r.conflict = errors.New("the manifest already sets networkTopology; remove it to use the hint")
	}
	spec.At("networkTopology").Set(topology)
	r.set(spec, "schedulerName", "volcano")

	if available, err := strconv.Atoi(spec.Text("minAvailable")); err == nil && available < m.Pods() {
		r.unsupported("Starting all %d pods together, because the manifest sets minAvailable to %d.", m.Pods(), available)
	}
}

// volcanoQueue returns the first queue that the manifest names.
func (r *request) volcanoQueue() string {
	const key = "scheduling.volcano.sh/queue-name"
	workload := r.Manifest.Workload
	if r.Manifest.IsVolcanoJob() {
		return cmp.Or(workload.Text("spec", "queue"), "default")
	}
	return cmp.Or(
		r.Manifest.Sets[0].Pod.Metadata.Annotations[key],
		workload.Text("metadata", "annotations", key),
		workload.Text("spec", "runPolicy", "schedulingPolicy", "queue"),
		"default",
	)
}
