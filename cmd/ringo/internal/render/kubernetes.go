package render

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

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

// patch adds s to the result, with a copy of the manifest that has the changes common to all
// schedulers and those made by edit.
func (r *request) patch(s Submission, heading string, edit func(*jobspec.Manifest)) error {
	m, err := r.Manifest.Original()
	if err != nil {
		return err
	}

	locationAnnotated := s.Target == "ringsched"
	for _, set := range m.Sets {
		if set.Pod.Metadata.Labels[GroupLabel] != "" {
			return errors.New("the manifest already contains a hint; pass the original manifest")
		}
		set.Template.At("metadata", "labels", GroupLabel).Set(m.Name)
		for _, container := range set.RankContainers() {
			r.addVariables(container.At("env"), locationAnnotated)
		}
	}
	edit(m)
	if r.conflict != nil { // recorded during edit by set or gangSize
		return r.conflict
	}

	text, err := m.Encode()
	if err != nil {
		return err
	}
	s.Manifest = m
	s.Text = heading + r.comments("# ") + text
	s.Labels = slices.DeleteFunc(s.Labels, func(label string) bool { return label == "" })
	r.Submissions = append(r.Submissions, s)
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
// locationAnnotated is set if the scheduler writes each pod's location to an annotation.
func (r *request) addVariables(env jobspec.Object, locationAnnotated bool) {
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
	switch {
	case has("RINGO_PLACE"): // the user's value stays
	case locationAnnotated:
		addField("RINGO_PLACE", "metadata.annotations['"+placement.LocationAnnotation+"']")
	default:
		addField("RINGO_NODE", "spec.nodeName")
		// The rest applies if the pod may not read its node's labels. RINGO_PLACE comes last, because
		// $(NAME) can refer only to earlier variables.
		addField("TOPOLOGY_ZONE", "metadata.labels['topology.kubernetes.io/zone']")
		env.Append(fields{"name": "RINGO_PLACE", "value": "zone=$(TOPOLOGY_ZONE)/node=$(RINGO_NODE)"})
	}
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

// attempts adds one submission per level, each of which confines the gang to one domain.
func (r *request) attempts(s Submission, levels []placement.Preference, edit func(*jobspec.Manifest, placement.Preference)) error {
	for i, pref := range levels {
		s.Level = pref.Name
		s.Within = pref.Label
		s.Labels = []string{pref.Label}
		s.Wait = 0

		heading := fmt.Sprintf("# Attempt %d of %d: all ranks in one %s.", i+1, len(levels), pref.Name)
		if hasFallback := i < len(levels)-1; hasFallback {
			s.Wait = time.Duration(pref.WaitS * float64(time.Second)).Round(time.Second)
			heading += " If it is not scheduled"
			if s.Wait > 0 {
				heading += fmt.Sprintf(" after %v", s.Wait)
			}
			heading += fmt.Sprintf(", delete it and try the next (ringo hint --attempt %d, or --submit).", i+2)
		}

		if err := r.patch(s, heading+"\n", func(m *jobspec.Manifest) { edit(m, pref) }); err != nil {
			return err
		}
	}
	return nil
}

// affinity expresses the hint with pod affinity, which every Kubernetes version supports.
func affinity(r *request) error {
	levels, err := r.labeledLevels()
	if err != nil {
		return err
	}
	best, last := levels[0], levels[len(levels)-1]

	r.unsupported("Gang scheduling. Pod affinity places pods one at a time, so a job that does not fit holds " +
		"resources while it waits, and two such jobs can deadlock. Use --for kueue, volcano, kai or podgroup if available.")
	if last.Label != "" {
		r.unsupported("Choosing another %s. The first pod selects it, and the rest stay pending if it is full.", last.Name)
	}
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	r.unsupportedWait()

	s := Submission{Target: "kubernetes", Level: last.Name, Within: last.Label, Labels: []string{best.Label, last.Label}}
	return r.patch(s, "", func(m *jobspec.Manifest) {
		for _, set := range m.Sets {
			r.addAffinity(set.Template.At("spec"), last)
		}
	})
}

// addAffinity attracts the pods to each other at every level up to outermost.
func (r *request) addAffinity(spec jobspec.Object, outermost placement.Preference) {
	const (
		required  = "requiredDuringSchedulingIgnoredDuringExecution"
		preferred = "preferredDuringSchedulingIgnoredDuringExecution"
		maxWeight = 100
	)

	for _, pref := range r.Levels[:r.levelIndex(outermost.Name)+1] {
		if r.isCluster(pref) {
			break
		}
		term := fields{
			"topologyKey":   pref.Label,
			"labelSelector": fields{"matchLabels": fields{GroupLabel: r.Manifest.Name}},
		}
		if pref.Required {
			spec.At("affinity", "podAffinity", required).Append(term)
		} else if pref.Label != "" {
			spec.At("affinity", "podAffinity", preferred).Append(fields{"weight": maxWeight, "podAffinityTerm": term})
		}
	}

	// Pod affinity does not affect the first pod, which could start in a domain that is too small.
	nodeLabel := r.Levels[nodeLevel].Label
	if hosts := r.hostLabels(); len(hosts) > 0 && nodeLabel != "" {
		term := fields{"matchExpressions": []fields{{"key": nodeLabel, "operator": "In", "values": hosts}}}
		spec.At("affinity", "nodeAffinity", preferred).Append(fields{"weight": maxWeight, "preference": term})
	}
}

// hostLabels returns the values of the node level's label on the hinted nodes.
func (r *request) hostLabels() (values []string) {
	labels := map[string]string{}
	for _, n := range r.Cluster.Nodes {
		labels[n.Name] = n.Labels[r.Levels[nodeLevel].Label]
	}

	for _, run := range r.runs() {
		values = append(values, cmp.Or(labels[run.Node], run.Node))
	}
	return values
}

// addPodGroup makes the pods a gang that is confined to one value of label, if it is not empty.
func (r *request) addPodGroup(m *jobspec.Manifest, label string) {
	group := m.Add(PodGroupAPI, "PodGroup")
	group.At("metadata", "annotations", placement.HintAnnotation).Set(r.Compact())
	group.At("spec", "schedulingPolicy", "gang", "minCount").Set(r.gangSize())
	if label != "" {
		group.At("spec", "schedulingConstraints", "topology").Append(fields{"key": label})
	}
	group.At("spec", "disruptionMode", "all").Set(fields{})
	copyPriority(m, group)

	for _, set := range m.Sets {
		r.set(set.Template.At("spec", "schedulingGroup"), "podGroupName", m.Name)
	}
}

// gangSize returns the number of pods in the gang. If they are not created together, the patch fails.
func (r *request) gangSize() int {
	if r.Manifest.StartsInOrder() {
		r.conflict = errors.New("the JobSet starts its ranks in stages, so a gang would never be complete; " +
			"remove dependsOn and startupPolicy, or use --for kueue")
	}
	return r.Manifest.Pods()
}

// copyPriority gives a pod group the priority of its pods.
func copyPriority(m *jobspec.Manifest, group jobspec.Object) {
	if class := m.Sets[0].Template.Text("spec", "priorityClassName"); class != "" {
		group.At("spec", "priorityClassName").Set(class)
	}
}

// podGroup renders one submission per level, because a PodGroup has only a single, required level.
func podGroup(r *request) error {
	levels, err := r.labeledLevels()
	if err != nil {
		return err
	}

	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	return r.attempts(Submission{Target: "podgroup"}, levels, func(m *jobspec.Manifest, pref placement.Preference) {
		r.addPodGroup(m, pref.Label)
	})
}

// ringsched renders an unconstrained PodGroup. The plugin reads the levels from the hint annotation.
func ringsched(r *request) error {
	clusterLevel := len(r.Levels) - 1
	s := Submission{Target: "ringsched", Level: r.Levels[clusterLevel].Name}
	for i, pref := range r.Levels[:clusterLevel] {
		if pref.Label == "" && i != nodeLevel {
			return errNoLabel(pref.Name)
		}
		s.Labels = append(s.Labels, pref.Label)
		if pref.Required {
			s.Level = pref.Name
			s.Within = pref.Label
		}
	}

	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	r.unsupportedWait()
	return r.patch(s, "", func(m *jobspec.Manifest) {
		r.addPodGroup(m, "")
		r.setScheduler(m.Sets, "ringsched")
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
	queue := cmp.Or(r.Manifest.Workload.Text("metadata", "labels", kueuePrefix+"queue-name"), r.Queue)
	if queue == "" {
		return fmt.Errorf(`the job has no queue, so Kueue would ignore it; set the label %squeue-name, or "queue" in "run"`, kueuePrefix)
	}

	s := Submission{Target: "kueue", Queue: queue}
	annotations, err := r.kueueAnnotations(&s)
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
	return r.patch(s, "", func(m *jobspec.Manifest) {
		r.set(m.Workload.At("metadata", "labels"), kueuePrefix+"queue-name", queue)

		policy := m.Workload.At("spec")
		if m.Kind == jobspec.PyTorchJob {
			policy = policy.At("runPolicy")
		}
		policy.At("suspend").Set(true) // until Kueue admits the job

		for _, set := range m.Sets {
			for _, a := range annotations {
				set.Template.At("metadata", "annotations", kueuePrefix+"podset-"+a.key).Set(a.value)
			}
		}
	})
}

type annotation struct{ key, value string }

// kueueAnnotations returns the pod set annotations without their prefix, and records their levels in s.
func (r *request) kueueAnnotations(s *Submission) ([]annotation, error) {
	levels, err := r.labeledLevels()
	if err != nil {
		return nil, err
	}
	best, last := levels[0], levels[len(levels)-1]
	s.Level = last.Name
	s.Within = last.Label
	s.Labels = []string{cmp.Or(last.Label, best.Label)}

	var list []annotation
	switch {
	case last.Label != "":
		list = append(list, annotation{"required-topology", last.Label})
		if len(levels) > 1 {
			r.unsupported("Preference for one %s within one %s. Kueue accepts a required or a preferred level, but not both.",
				best.Name, last.Name)
		}
	case best.Label != "":
		list = append(list, annotation{"preferred-topology", best.Label})
	default:
		list = append(list, annotation{"unconstrained-topology", "true"})
	}

	if sets := r.Manifest.Sets; len(sets) > 1 && best.Label != "" {
		workersAndLeader := len(sets) == 2 && sets[1].Count == 1
		if workersAndLeader {
			list = append(list, annotation{"group-name", "ranks"})
		} else {
			r.unsupported("A common domain for all %d pod templates. Kueue places each on its own, except for one leader pod.", len(sets))
		}
	}

	sliceAnnotations, err := r.kueueSlices(s)
	if err != nil {
		return nil, err
	}
	return append(list, sliceAnnotations...), nil
}

// kueueSlices returns the annotations that express the segments as slices of a pod set, and records
// their level in s.
func (r *request) kueueSlices(s *Submission) ([]annotation, error) {
	ranksPerPod := r.Ranks / r.Manifest.Pods()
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
	s.Labels = append(s.Labels, label)
	return []annotation{
		{"slice-required-topology", label},
		{"slice-size", fmt.Sprint(r.Segment / ranksPerPod)},
	}, nil
}

// volcano renders one submission per tier in hard mode, because soft mode can scatter a job that
// fits in one domain. Tier 1 is the level directly above the nodes. See
// https://volcano.sh/en/docs/network_topology_aware_scheduling/.
func volcano(r *request) error {
	levels := r.FeasibleLevels()
	if r.levelIndex(levels[0].Name) == nodeLevel {
		r.unsupported("Placement on one node. Volcano has no tier for nodes.")
		levels = levels[1:]
		if len(levels) == 0 { // one node is required, and tier 1 comes closest
			levels = r.Levels[leafLevel : leafLevel+1]
		}
	}
	if best := levels[0]; !r.isCluster(best) {
		r.unsupported("Level names. Volcano uses tier numbers; check with kubectl get hypernodes that tier %d is the %s.",
			r.levelIndex(best.Name), best.Name)
	}
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()

	queue := r.volcanoQueue()
	return r.attempts(Submission{Target: "volcano", Queue: queue}, levels, func(m *jobspec.Manifest, pref placement.Preference) {
		group := m.Add("scheduling.volcano.sh/v1beta1", "PodGroup")
		group.At("spec").Set(fields{"minMember": r.gangSize(), "queue": queue})
		if !r.isCluster(pref) {
			group.At("spec", "networkTopology").Set(fields{"mode": "hard", "highestTierAllowed": r.levelIndex(pref.Name)})
		}
		copyPriority(m, group)

		r.setScheduler(m.Sets, "volcano")
		for _, set := range m.Sets {
			r.set(set.Template.At("metadata", "annotations"), "scheduling.k8s.io/group-name", m.Name)
		}
	})
}

// volcanoQueue returns the first queue that the manifest or the job description names.
func (r *request) volcanoQueue() string {
	const key = "scheduling.volcano.sh/queue-name"
	workload := r.Manifest.Workload
	return cmp.Or(
		r.Manifest.Sets[0].Pod.Metadata.Annotations[key],
		workload.Text("metadata", "annotations", key),
		workload.Text("spec", "runPolicy", "schedulingPolicy", "queue"),
		r.Queue,
		"default",
	)
}

// kai adds the annotations from which KAI Scheduler builds its pod group. See
// https://github.com/NVIDIA/KAI-Scheduler/tree/main/docs/topology.
func kai(r *request) error {
	const prefix = "kai.scheduler/"
	metadata := r.Manifest.Workload.Get("metadata")
	queue := cmp.Or(metadata.Text("labels", prefix+"queue"), r.Manifest.Sets[0].Pod.Metadata.Labels[prefix+"queue"])
	if queue == "" || metadata.Text("annotations", prefix+"topology") == "" {
		return fmt.Errorf("KAI Scheduler needs a --manifest whose workload has the label %squeue and the annotation %[1]stopology", prefix)
	}

	levels, err := r.labeledLevels()
	if err != nil {
		return err
	}
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	r.unsupportedWait()

	best, last := levels[0], levels[len(levels)-1]
	s := Submission{
		Target: "kai",
		Queue:  queue,
		Level:  last.Name,
		Within: last.Label,
		Labels: []string{best.Label, last.Label},
	}
	return r.patch(s, "", func(m *jobspec.Manifest) {
		annotations := m.Workload.At("metadata", "annotations")
		if last.Label != "" {
			r.set(annotations, prefix+"topology-required-placement", last.Label)
		}
		if len(levels) > 1 {
			r.set(annotations, prefix+"topology-preferred-placement", best.Label)
		}
		if m.Kind == jobspec.Job {
			r.set(annotations, prefix+"batch-min-member", fmt.Sprint(m.Pods()))
		}
		r.setScheduler(slices.Concat(m.Sets, m.Auxiliary), "kai-scheduler") // the gang includes all pods
	})
}
