// Package jobspec reads and edits the files with which users submit jobs: Kubernetes manifests and
// Slurm batch scripts. An edit preserves all other fields and comments.
package jobspec

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Kinds of workloads.
const (
	Job        = "Job"
	JobSet     = "JobSet"
	PyTorchJob = "PyTorchJob"
)

// workloadKinds holds each kind's API group and the pod label that its controller sets to its name.
var workloadKinds = map[string]struct{ group, nameLabel string }{
	Job:        {"batch", "job-name"},
	JobSet:     {"jobset.x-k8s.io", "jobset.sigs.k8s.io/jobset-name"},
	PyTorchJob: {"kubeflow.org", "training.kubeflow.org/job-name"},
}

// Manifest is a Kubernetes manifest with one workload and any number of other objects.
type Manifest struct {
	// Name is the workload's name, or its generateName with a random suffix.
	Kind, Name, Namespace string
	Workload              Object
	// Sets holds the pods that run ranks, largest set first. If some pods request GPUs or claim
	// devices, those that do not, such as a launcher, are in Auxiliary.
	Sets, Auxiliary []*PodSet
	// Added holds the objects from Add, and Others the remaining ones.
	Added, Others []Object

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
}

// ParseManifest parses a manifest in YAML or JSON.
func ParseManifest(text []byte) (*Manifest, error) {
	m := &Manifest{source: text}
	if err := m.readDocuments(); err != nil {
		return nil, err
	}
	if m.Kind == "" {
		return nil, errors.New("the manifest has no Job (batch/v1), JobSet or PyTorchJob")
	}

	metadata := m.Workload.Get("metadata")
	m.Name = workloadName(metadata)
	m.Namespace = metadata.Text("namespace")
	if m.Name == "" {
		return nil, fmt.Errorf("the %s has no metadata.name", m.Kind)
	}

	m.findPodSets()
	if m.err == nil && len(m.Sets) == 0 {
		m.errorf("the %s has no pods", m.Kind)
	}
	if m.err != nil {
		return nil, m.err
	}
	return m, nil
}

// readDocuments decodes and classifies the documents of m.source, except for empty ones.
func (m *Manifest) readDocuments() error {
	decoder := yaml.NewDecoder(bytes.NewReader(m.source))
	for {
		var doc yaml.Node
		err := decoder.Decode(&doc)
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
		expanded := expand(&doc, toBlockStyle)
		m.documents = append(m.documents, expanded)
		m.classify(Object{node: expanded.Content[0], err: &m.err})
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

// classify records o as the workload or as another object.
func (m *Manifest) classify(o Object) {
	kind := o.Text("kind")
	// Any other kind has the empty group, and no valid apiVersion starts with "/".
	isWorkload := strings.HasPrefix(o.Text("apiVersion"), workloadKinds[kind].group+"/")
	switch {
	case kind == "List":
		for _, item := range o.Get("items").Items() {
			m.classify(item)
		}
	case !isWorkload:
		m.Others = append(m.Others, o)
	case m.Kind != "":
		m.errorf("line %d: the manifest has a second workload; put each in its own file", o.node.Line)
	default:
		m.Kind = kind
		m.Workload = o
	}
}

// findPodSets fills in Sets and Auxiliary.
func (m *Manifest) findPodSets() {
	spec := m.Workload.Get("spec")
	switch m.Kind {
	case Job:
		m.addJob(m.Name, 1, spec)
	case JobSet:
		for _, j := range spec.Get("replicatedJobs").Items() {
			replicas := m.count(j, "replicas", 1)
			m.addJob(j.Text("name"), replicas, j.Get("template", "spec"))
		}
	case PyTorchJob:
		roles := spec.Get("pytorchReplicaSpecs")
		for _, role := range roles.Keys() {
			replicas := m.count(roles.Get(role), "replicas", 1)
			m.addPodSet(role, replicas, roles.Get(role, "template"))
		}
	}

	if m.Sets == nil { // no pod uses devices, so all of them run ranks
		m.Sets = m.Auxiliary
		m.Auxiliary = nil
	}
	slices.SortStableFunc(m.Sets, func(a, b *PodSet) int { return b.Count - a.Count })
}

// count returns the number at key, or otherwise if there is none. It records an invalid number as
// an error of m.
func (m *Manifest) count(o Object, key string, otherwise int) int {
	text := o.Text(key)
	if text == "" {
		return otherwise
	}
	n, err := strconv.ParseUint(text, 10, countBits)
	if err != nil {
		m.errorf("line %d: %s is %q, want a number of pods", o.Get(key).node.Line, key, text)
	}
	return int(n)
}

// addJob adds the pods that so many replicas of a Job run at the same time.
func (m *Manifest) addJob(name string, replicas int, spec Object) {
	parallelism := m.count(spec, "parallelism", 1)
	completions := m.count(spec, "completions", parallelism)
	m.addPodSet(name, replicas*min(parallelism, completions), spec.Get("template"))
}

func (m *Manifest) addPodSet(name string, count int, template Object) {
	s := &PodSet{Name: name, Count: count, Template: template, Pod: &inventory.Pod{}}
	if err := template.Decode(s.Pod); err != nil {
		m.errorf("pod template of %s: %w", name, err)
		return
	}
	if len(template.Get("spec", "containers").Items()) == 0 {
		m.errorf("pod template of %s has no containers", name)
		return
	}
	if count == 0 {
		return
	}

	// Anti-affinity usually selects a label that the controller adds.
	labels := map[string]string{
		workloadKinds[m.Kind].nameLabel: m.Name,
		"batch.kubernetes.io/job-name":  m.Name,
	}
	maps.Copy(labels, s.Pod.Metadata.Labels)
	s.Pod.Metadata.Labels = labels

	if slices.ContainsFunc(s.Pod.Spec.Containers, usesDevices) {
		m.Sets = append(m.Sets, s)
	} else {
		m.Auxiliary = append(m.Auxiliary, s)
	}
}

func usesDevices(c inventory.Container) bool {
	return c.Resources.Effective().GPUs() > 0 || len(c.Resources.Claims) > 0
}

// RankContainers returns the containers that use devices, or all containers if none does.
func (s *PodSet) RankContainers() []Object {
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

// Pods returns the number of pods that run ranks.
func (m *Manifest) Pods() (n int) {
	for _, s := range m.Sets {
		n += s.Count
	}
	return n
}

// Ranks returns the number of ranks that the manifest implies: nprocPerNode in each pod, or else
// one per GPU or one per pod.
func (m *Manifest) Ranks() int {
	spec := m.Workload.Get("spec")
	text := spec.Text("nprocPerNode")
	if text == "" {
		text = spec.Text("elasticPolicy", "nProcPerNode")
	}

	perPod, err := strconv.Atoi(text)
	if err != nil { // missing, or a word such as "auto"
		perPod = m.Sets[0].Pod.Spec.Requests().GPUs()
	}
	return m.Pods() * max(perPod, 1)
}

// Demand returns the demand of a pod of the largest set if the job has the given number of ranks.
func (m *Manifest) Demand(ranks int) (inventory.Demand, error) {
	pod := m.Sets[0].Pod
	d := pod.WithResourceTolerations().Demand()
	if ranks%m.Pods() != 0 {
		return d, fmt.Errorf("the job's %d ranks do not divide evenly among the %d pods of %s %s", ranks, m.Pods(), m.Kind, m.Name)
	}
	d.Ranks = ranks / m.Pods()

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
	for _, s := range m.Sets[1:] {
		if !reflect.DeepEqual(needs(s), needs(largest)) {
			names = append(names, fmt.Sprintf("the requests and constraints of %s, which differ from those of %s", s.Name, largest.Name))
		}
	}
	return names
}

// StartsInOrder reports whether some pods with ranks are created only after others have started.
func (m *Manifest) StartsInOrder() bool {
	spec := m.Workload.Get("spec")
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
