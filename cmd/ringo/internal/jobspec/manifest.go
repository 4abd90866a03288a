// Package jobspec reads and edits the files with which users submit jobs: Kubernetes manifests and
// Slurm batch scripts. An edit preserves all other fields and comments.
//
// Manifests are not decoded into the Go types of Kubernetes. That would drop the user's comments and any
// fields that those types lack, and would add many dependencies.
package jobspec

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Manifest is a Kubernetes manifest with one workload and any number of other objects.
type Manifest struct {
	// Name is the workload's name, or its generateName with a random suffix.
	Kind, Name, Namespace string
	Workload              Object
	// Sets holds the pods that run ranks, largest set first. If some pods request GPUs or claim
	// devices, those that do not, such as a coordinator, are in Auxiliary unless mpirun starts ranks in them.
	Sets, Auxiliary []*PodSet
	// Groups is the number of independent copies of the sets, each with ranks of its own. If there are
	// several, the pod label GroupLabel tells them apart.
	Groups     int
	GroupLabel string
	// Added holds the objects from Add, and Others the remaining ones.
	Added, Others []Object

	// inner is the object to which the paths of kind apply: Workload, or the one that it wraps.
	inner     Object
	kind      *kind
	source    []byte
	documents []*yaml.Node
	err       error
}

// PodSet is a number of identical pods.
type PodSet struct {
	Name     string
	Count    int
	Template Object
	Pod      *inventory.Pod // the template before any edits

	trainer Object // the container of a TrainJob, which is not part of Template
}

// ParseManifest parses a manifest in YAML or JSON.
func ParseManifest(text []byte) (*Manifest, error) {
	m := &Manifest{source: text}
	if err := m.readDocuments(); err != nil {
		return nil, err
	}
	if err := m.findWorkload(); err != nil {
		return nil, err
	}

	metadata := m.Workload.Get("metadata")
	m.Name = workloadName(metadata)
	m.Namespace = metadata.Text("namespace")
	if m.Name == "" {
		return nil, fmt.Errorf("the %s has no metadata.name", m.Kind)
	}

	m.findPodSets()
	if m.err == nil && (len(m.Sets) == 0 || m.Groups == 0) {
		m.errorf("the %s has no pods that run ranks", m.Kind)
	}
	if m.err != nil {
		return nil, m.err
	}
	return m, nil
}

// readDocuments decodes the documents of m.source, except for empty ones, and puts all objects in Others.
func (m *Manifest) readDocuments() error {
	decoder := yaml.NewDecoder(bytes.NewReader(m.source))
	for {
		doc, err := text.NextDocument(decoder)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		var value any
		if err := doc.Decode(&value); err != nil { // rejects duplicate keys and excessive aliasing
			return err
		}
		if value == nil {
			continue
		}

		// A document that is entirely in flow style, such as JSON, would be encoded as one line.
		toBlockStyle := doc.Content[0].Style == yaml.FlowStyle
		expanded := expand(doc, toBlockStyle)
		m.documents = append(m.documents, expanded)
		m.collect(Object{node: expanded.Content[0], err: &m.err})
	}
}

// workloadName returns the name in metadata, or generates one from generateName. It returns "" if
// neither is set.
func workloadName(metadata Object) string {
	name := metadata.Text("name")
	prefix := metadata.Text("generateName")
	if name != "" || prefix == "" {
		return name
	}

	// These are the lengths that the API server uses.
	const (
		suffixLength    = 5
		maxPrefixLength = 63 - suffixLength
	)
	suffix := strings.ToLower(rand.Text()[:suffixLength])
	return prefix[:min(len(prefix), maxPrefixLength)] + suffix
}

func (m *Manifest) errorf(format string, args ...any) {
	m.err = errors.Join(m.err, fmt.Errorf(format, args...))
}

// collect adds o to Others, or its items if it is a List.
func (m *Manifest) collect(o Object) {
	if o.Text("kind") != "List" {
		m.Others = append(m.Others, o)
		return
	}
	for _, item := range o.Get("items").Items() {
		m.collect(item)
	}
}

// findWorkload takes the workload out of Others.
func (m *Manifest) findWorkload() error {
	type candidate struct {
		index int // in Others
		inner Object
	}
	var jobs, services []candidate
	for i, o := range m.Others {
		for _, inner := range unwrap(o) {
			switch k := kindOf(inner); {
			case k == nil:
			case k.mayServe:
				services = append(services, candidate{i, inner})
			default:
				jobs = append(jobs, candidate{i, inner})
			}
		}
	}

	found := jobs
	if len(found) == 0 {
		found = services
	}
	switch {
	case len(found) == 0:
		return fmt.Errorf("the manifest has no workload; want one of these kinds: %s%s", kindNames(), m.describeObjects())
	case len(found) > 1:
		return fmt.Errorf("line %d: the manifest has a second workload; put each in its own file", found[1].inner.node.Line)
	}

	index := found[0].index
	m.Workload = m.Others[index]
	m.Others = slices.Delete(m.Others, index, index+1)
	m.Kind = m.Workload.Text("kind")
	m.inner = found[0].inner
	m.kind = kindOf(m.inner)
	return nil
}

// describeObjects names the first object of a manifest without a workload. Its API group may be all that is wrong.
func (m *Manifest) describeObjects() string {
	if len(m.Others) == 0 || m.Others[0].Text("kind") == "" {
		return ""
	}
	return fmt.Sprintf("; it begins with a %s of %q", m.Others[0].Text("kind"), m.Others[0].Text("apiVersion"))
}

// findPodSets fills in Sets, Auxiliary and the groups.
func (m *Manifest) findPodSets() {
	m.Groups = m.count(m.inner, m.kind.groups, 1)
	if m.Groups > 1 {
		m.GroupLabel = m.kind.groupLabel
	}

	var withoutDevices []*PodSet
	for _, r := range m.kind.roles {
		mayRunRanks := r.ranksIf == "" || m.inner.find(r.ranksIf).Text() == "true"
		for _, s := range m.podSetsOf(r) {
			hasDevices := slices.ContainsFunc(s.Pod.Spec.Containers, usesDevices)
			switch {
			case !mayRunRanks:
				m.Auxiliary = append(m.Auxiliary, s)
			case hasDevices || m.kind.usesSSH:
				m.Sets = append(m.Sets, s)
			default:
				withoutDevices = append(withoutDevices, s)
			}
		}
	}

	// Pods without devices run ranks only if no others do.
	if m.Sets == nil {
		m.Sets = withoutDevices
	} else {
		m.Auxiliary = append(m.Auxiliary, withoutDevices...)
	}
	slices.SortStableFunc(m.Sets, func(a, b *PodSet) int { return b.Count - a.Count })
}

// podSetsOf returns the nonempty sets that a role describes.
func (m *Manifest) podSetsOf(r role) (sets []*PodSet) {
	if r.inRuntime && m.inner.find(r.path).find(r.size).Text() == "" {
		m.errorf("the %s leaves the number of pods to its runtime; set %s.%s", m.Kind, r.path, r.size)
		return nil
	}

	for name, o := range m.instances(r) {
		if r.optional && !o.find(r.template).is(yaml.MappingNode) {
			continue
		}
		s, err := m.newPodSet(name, r, o)
		if err != nil {
			m.errorf("pod template of %s: %w", name, err)
			continue
		}

		// Anti-affinity usually selects a label that the controller adds.
		owner := cmp.Or(m.inner.Text("metadata", "name"), m.Name)
		labels := map[string]string{"batch.kubernetes.io/job-name": owner}
		if m.kind.nameLabel != "" {
			labels[m.kind.nameLabel] = owner
		}
		maps.Copy(labels, s.Pod.Metadata.Labels)
		s.Pod.Metadata.Labels = labels

		s.Count = m.countPods(r, o)
		if s.Count > 0 {
			sets = append(sets, s)
		}
	}
	return sets
}

// instances returns the objects at the path of r, each with a name for messages.
func (m *Manifest) instances(r role) iter.Seq2[string, Object] {
	path, each := strings.CutSuffix(r.path, ".*")
	parent := m.inner.find(path)

	return func(yield func(string, Object) bool) {
		if !each {
			if parent.is(yaml.MappingNode) {
				yield(path+"."+r.template, parent)
			}
			return
		}

		for _, key := range parent.Keys() {
			if !yield(key, parent.Get(key)) {
				return
			}
		}
		for _, item := range parent.Items() {
			if !yield(cmp.Or(item.Text("name"), item.Text("groupName")), item) {
				return
			}
		}
	}
}

func (m *Manifest) newPodSet(name string, r role, o Object) (*PodSet, error) {
	if r.inRuntime {
		return m.trainerSet(o)
	}

	s := &PodSet{Name: name, Template: o.find(r.template), Pod: &inventory.Pod{}}
	if err := s.Template.Decode(s.Pod); err != nil {
		return nil, err
	}
	if len(s.Template.Get("spec", "containers").Items()) == 0 {
		return nil, errors.New("it has no containers")
	}
	return s, nil
}

// countPods returns the number of pods that o, an instance of r, runs at the same time.
func (m *Manifest) countPods(r role, o Object) int {
	if o.find(r.suspend).Text() == "true" {
		return 0
	}

	defaultReplicas := 1
	if r.zeroByDefault {
		defaultReplicas = 0
	}
	replicas := m.count(o, r.replicas, defaultReplicas)
	replicas = max(replicas, m.count(o, r.minReplicas, 0))

	// m.count would reject KubeRay's default for this limit, which is the largest int32.
	if limit := o.find(r.maxReplicas).Text(); isCount(limit) {
		replicas = min(replicas, literalCount(limit))
	}

	size := m.count(o, r.size, 1)
	size = min(size, m.count(o, r.limit, size))
	if o.find(r.sizeIncludes).is(yaml.MappingNode) {
		size-- // one of the pods belongs to that other role
	}
	return replicas * size
}

// count returns the number at path, or otherwise if there is none. It records an invalid number as
// an error of m.
func (m *Manifest) count(o Object, path string, otherwise int) int {
	value := o.find(path)
	if value.Text() == "" {
		return otherwise
	}
	n, err := strconv.ParseUint(value.Text(), 10, countBits)
	if err != nil {
		m.errorf("line %d: %s is %q, want a number of pods", value.node.Line, path, value.Text())
	}
	return int(n)
}

func usesDevices(c inventory.Container) bool {
	return c.Resources.Effective().GPUs() > 0 || len(c.Resources.Claims) > 0
}

// RankContainers returns the containers that use devices, or all containers if none does.
func (s *PodSet) RankContainers() []Object {
	if s.trainer.node != nil {
		return []Object{s.trainer}
	}

	all := s.Template.Get("spec", "containers").Items()
	var withDevices []Object
	for _, o := range all {
		var c inventory.Container
		if err := o.Decode(&c); err == nil && usesDevices(c) {
			withDevices = append(withDevices, o)
		}
	}
	if len(withDevices) == 0 {
		return all
	}
	return withDevices
}

// Pods returns the number of pods that run ranks in one group.
func (m *Manifest) Pods() (n int) {
	for _, s := range m.Sets {
		n += s.Count
	}
	return n
}

// Demand returns the demand of a pod of the largest set if the job has the given number of ranks.
func (m *Manifest) Demand(ranks int) (inventory.Demand, error) {
	pod := m.Sets[0].Pod
	d := pod.WithResourceTolerations().Demand()
	perPod, err := m.RanksPerPod(ranks)
	if err != nil {
		return d, err
	}
	d.Ranks = perPod

	// Make sure that something limits the number of pods on a node.
	switch {
	case d.Resources.GPUs() > 0: // the GPUs do
	case len(pod.Spec.ResourceClaims) > 0: // node lists do not show claimable devices
		d.MaxPerNode = 1
	case d.Resources[inventory.CPU] == 0:
		d.Resources[inventory.CPU] = float64(d.Ranks)
	}
	return d, nil
}

// Unmodeled names the constraints that [Manifest.Demand] does not fully reflect.
func (m *Manifest) Unmodeled() []string {
	needs := func(s *PodSet) []any {
		spec := &s.Pod.Spec
		return []any{spec.Requests(), spec.NodeName, spec.NodeSelector, spec.Tolerations, spec.Affinity}
	}

	largest := m.Sets[0]
	names := largest.Pod.Unmodeled()
	if m.UsesRuntime() {
		names = append(names, "the requests and constraints in the job's runtime")
	}
	for _, s := range m.Sets[1:] {
		if !reflect.DeepEqual(needs(s), needs(largest)) {
			names = append(names, fmt.Sprintf("the requests and constraints of %s, which differ from those of %s", s.Name, largest.Name))
		}
	}
	return names
}

// CheckGang returns an error if the pods with ranks cannot be put in one PodGroup.
func (m *Manifest) CheckGang() error {
	switch {
	case m.kind.noGang != "":
		return fmt.Errorf("a %s cannot be put in a PodGroup, because %s; use --for kueue or kubernetes", m.kind.name, m.kind.noGang)
	case m.kind.name == "StatefulSet" && m.inner.Text("spec", "podManagementPolicy") != "Parallel":
		return errors.New("the StatefulSet starts its pods one by one, so a gang would never be complete; " +
			"set podManagementPolicy to Parallel")
	case m.startsInOrder():
		return errors.New("the JobSet starts its ranks in stages, so a gang would never be complete; " +
			"remove dependsOn and startupPolicy, or use --for kueue")
	}
	return nil
}

// IsVolcanoJob reports whether the workload is Volcano's own kind of Job, which only Volcano schedules.
func (m *Manifest) IsVolcanoJob() bool { return m.Workload.hasKind(volcanoAPIGroup, "Job") }

// InheritsEnvironment reports whether the ranks get the variables of their containers.
func (m *Manifest) InheritsEnvironment() bool { return !m.kind.usesSSH }

// Suspend holds the workload back until a queue admits it, if its kind has a field for that.
func (m *Manifest) Suspend() {
	switch {
	case m.Kind == wrapperKind: // nothing would resume the object inside
		m.Workload.At("spec", "suspend").Set(true)
	case m.kind.suspend != "":
		m.Workload.At(strings.Split(m.kind.suspend, ".")...).Set(true)
	}
}

// startsInOrder reports whether some pods with ranks are created only after others have started.
func (m *Manifest) startsInOrder() bool {
	spec := m.inner.Get("spec")
	if spec.Text("startupPolicy", "startupPolicyOrder") == "InOrder" {
		return len(m.Sets) > 1
	}

	needsRanks := map[string]bool{} // by replicated job, which can depend only on earlier ones
	for _, j := range spec.Get("replicatedJobs").Items() {
		hasRanks := slices.ContainsFunc(m.Sets, func(s *PodSet) bool { return s.Name == j.Text("name") })
		waits := slices.ContainsFunc(j.Get("dependsOn").Items(), func(o Object) bool { return needsRanks[o.Text("name")] })
		if hasRanks && waits {
			return true
		}
		needsRanks[j.Text("name")] = hasRanks || waits
	}
	return false
}

// Original returns a new copy of the manifest without any edits.
func (m *Manifest) Original() (*Manifest, error) {
	original, err := ParseManifest(m.source)
	if err != nil {
		return nil, err
	}
	original.Name = m.Name // keeps a generated name
	return original, nil
}

// Add adds an object with the workload's name and namespace.
func (m *Manifest) Add(apiVersion, kind string) Object {
	o := Object{node: &yaml.Node{Kind: yaml.MappingNode}, err: &m.err}
	o.At("apiVersion").Set(apiVersion)
	o.At("kind").Set(kind)
	o.At("metadata", "name").Set(m.Name)
	if m.Namespace != "" {
		o.At("metadata", "namespace").Set(m.Namespace)
	}

	// The object must follow its Namespace and precede the pods that refer to it.
	i := slices.IndexFunc(m.documents, func(doc *yaml.Node) bool { return doc.Content[0] == m.Workload.node })
	if i < 0 { // the workload is an item of a List
		i = 0
	}
	m.documents = slices.Insert(m.documents, i, o.node)
	m.Added = append(m.Added, o)
	return o
}

// Defines reports whether the manifest contains the given object besides the workload.
func (m *Manifest) Defines(kind, name string) bool {
	return slices.ContainsFunc(m.Others, func(o Object) bool { return o.Text("kind") == kind && o.Text("metadata", "name") == name })
}

// Encode returns the manifest in YAML, or the errors of earlier edits.
func (m *Manifest) Encode() (string, error) {
	var b strings.Builder
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	for _, doc := range m.documents {
		if err := e.Encode(doc); err != nil {
			return "", err
		}
	}

	err := e.Close()
	return b.String(), errors.Join(m.err, err)
}
