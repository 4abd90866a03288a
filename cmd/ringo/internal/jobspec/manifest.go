// Package jobspec reads and edits the files with which users submit jobs: Kubernetes manifests and
// Slurm batch scripts. An edit preserves all other fields and comments.
package jobspec

import (
	"bytes"
	"cmp"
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

	"github.com/ringo-ccl/ringo/cmd/internal/inventory"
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
	for d := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc yaml.Node
		if err := d.Decode(&doc); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		var value any
		if err := doc.Decode(&value); err != nil { // rejects duplicate keys and excessive aliasing
			return nil, err
		}
		if value == nil {
			continue
		}
		expanded := expand(&doc, doc.Content[0].Style == yaml.FlowStyle)
		m.documents = append(m.documents, expanded)
		m.classify(Object{expanded.Content[0], &m.err})
	}
	if m.Kind == "" {
		return nil, errors.New("the manifest has no Job (batch/v1), JobSet or PyTorchJob")
	}
	metadata := m.Workload.Get("metadata")
	m.Name, m.Namespace = metadata.Text("name"), metadata.Text("namespace")
	if prefix := metadata.Text("generateName"); m.Name == "" && prefix != "" {
		m.Name = prefix[:min(len(prefix), 58)] + strings.ToLower(rand.Text()[:5])
	}
	if m.Name == "" {
		return nil, fmt.Errorf("the %s has no metadata.name", m.Kind)
	}
	if m.findPodSets(); m.err == nil && len(m.Sets) == 0 {
		m.errorf("the %s has no pods", m.Kind)
	}
	if m.err != nil {
		return nil, m.err
	}
	return m, nil
}

func (m *Manifest) errorf(format string, args ...any) {
	m.err = errors.Join(m.err, fmt.Errorf(format, args...))
}

func (m *Manifest) classify(o Object) {
	switch kind := o.Text("kind"); {
	case kind == "List":
		for _, item := range o.Get("items").Items() {
			m.classify(item)
		}
	case !strings.HasPrefix(o.Text("apiVersion"), workloadKinds[kind].group+"/"):
		m.Others = append(m.Others, o)
	case m.Kind != "":
		m.errorf("line %d: the manifest has a second workload; put each in its own file", o.node.Line)
	default:
		m.Kind, m.Workload = kind, o
	}
}

func (m *Manifest) findPodSets() {
	switch spec := m.Workload.Get("spec"); m.Kind {
	case Job:
		m.addJob(m.Name, 1, spec)
	case JobSet:
		for _, j := range spec.Get("replicatedJobs").Items() {
			m.addJob(j.Text("name"), m.count(j, "replicas", 1), j.Get("template", "spec"))
		}
	case PyTorchJob:
		roles := spec.Get("pytorchReplicaSpecs")
		for _, role := range roles.Keys() {
			m.addPodSet(role, m.count(roles.Get(role), "replicas", 1), roles.Get(role, "template"))
		}
	}
	if m.Sets == nil {
		m.Sets, m.Auxiliary = m.Auxiliary, nil
	}
	slices.SortStableFunc(m.Sets, func(a, b *PodSet) int { return b.Count - a.Count })
}

func (m *Manifest) count(o Object, key string, otherwise int) int {
	n, err := strconv.ParseUint(cmp.Or(o.Text(key), strconv.Itoa(otherwise)), 10, 20)
	if err != nil {
		m.errorf("line %d: %s is %q, want a number of pods", o.Get(key).node.Line, key, o.Text(key))
	}
	return int(n)
}

func (m *Manifest) addJob(name string, replicas int, spec Object) {
	parallelism := m.count(spec, "parallelism", 1)
	m.addPodSet(name, replicas*min(parallelism, m.count(spec, "completions", parallelism)), spec.Get("template"))
}

func (m *Manifest) addPodSet(name string, count int, template Object) {
	s := &PodSet{Name: name, Count: count, Template: template, Pod: &inventory.Pod{}}
	switch err := template.Decode(s.Pod); {
	case err != nil:
		m.errorf("pod template of %s: %w", name, err)
	case len(template.Get("spec", "containers").Items()) == 0:
		m.errorf("pod template of %s has no containers", name)
	case count == 0:
	case slices.ContainsFunc(s.Pod.Spec.Containers, usesDevices):
		m.Sets = append(m.Sets, s)
	default:
		m.Auxiliary = append(m.Auxiliary, s)
	}
	// Anti-affinity usually selects a label that the controller adds.
	labels := map[string]string{workloadKinds[m.Kind].nameLabel: m.Name, "batch.kubernetes.io/job-name": m.Name}
	maps.Copy(labels, s.Pod.Metadata.Labels)
	s.Pod.Metadata.Labels = labels
}

func usesDevices(c inventory.Container) bool {
	return c.Resources.Effective().GPUs() > 0 || len(c.Resources.Claims) > 0
}

// RankContainers returns the containers that use devices, or all containers if none does.
func (s *PodSet) RankContainers() []Object {
	all := s.Template.Get("spec", "containers").Items()
	withDevices := slices.DeleteFunc(slices.Clone(all), func(o Object) bool {
		var c inventory.Container
		return o.Decode(&c) != nil || !usesDevices(c)
	})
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
	perPod, err := strconv.Atoi(cmp.Or(spec.Text("nprocPerNode"), spec.Text("elasticPolicy", "nProcPerNode")))
	if err != nil {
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
	switch {
	case d.Resources.GPUs() > 0:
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
	if err == nil {
		original.Name = m.Name
	}
	return original, err
}

// Add adds an object with the workload's name and namespace.
func (m *Manifest) Add(apiVersion, kind string) Object {
	o := Object{&yaml.Node{Kind: yaml.MappingNode}, &m.err}
	o.At("apiVersion").Set(apiVersion)
	o.At("kind").Set(kind)
	o.At("metadata", "name").Set(m.Name)
	if m.Namespace != "" {
		o.At("metadata", "namespace").Set(m.Namespace)
	}
	// The object must follow its Namespace and precede the pods that refer to it.
	i := slices.IndexFunc(m.documents, func(doc *yaml.Node) bool { return doc.Content[0] == m.Workload.node })
	m.Added, m.documents = append(m.Added, o), slices.Insert(m.documents, max(i, 0), o.node)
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
