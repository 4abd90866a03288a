package inventory

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Pod holds the fields of a Kubernetes pod or pod template that affect scheduling. See
// https://kubernetes.io/docs/concepts/scheduling-eviction/. Fill it in with [encoding/json.Unmarshal].
type Pod struct {
	Metadata struct{ Labels, Annotations map[string]string }
	Spec     PodSpec
}

// PodSpec is the specification of a [Pod].
type PodSpec struct {
	Containers, InitContainers []Container
	Resources                  Requirements
	Overhead                   Resources
	ResourceClaims             []struct{ ResourceClaimName, ResourceClaimTemplateName string }
	Volumes                    []struct{ PersistentVolumeClaim struct{ ClaimName string } }
	HostNetwork                yamlBool

	SchedulerName, NodeName   string
	NodeSelector              map[string]string
	Tolerations               []toleration
	SchedulingGates           []struct{}
	TopologySpreadConstraints []struct{}
	Affinity                  struct {
		NodeAffinity struct {
			Required *struct{ NodeSelectorTerms []selector } `json:"requiredDuringSchedulingIgnoredDuringExecution"`
		}
		PodAffinity, PodAntiAffinity struct {
			Required []affinityTerm `json:"requiredDuringSchedulingIgnoredDuringExecution"`
		}
	}
}

// yamlBool also accepts the spellings of YAML 1.1, such as yes and off, as kubectl does.
type yamlBool bool

func (b *yamlBool) UnmarshalJSON(text []byte) error { return yaml.Unmarshal(text, (*bool)(b)) }

// Container is a container of a [Pod].
type Container struct {
	Resources     Requirements
	RestartPolicy string
	Ports         []struct{ HostPort int }
}

// Requirements holds the resources of a container or pod.
type Requirements struct {
	Requests, Limits Resources
	Claims           []struct{}
}

// Effective returns the requests, which default to the limits.
func (r Requirements) Effective() Resources {
	all := Resources{}
	maps.Copy(all, r.Limits)
	maps.Copy(all, r.Requests)
	return all
}

// Requests returns the resources that the scheduler reserves for the pod.
func (s *PodSpec) Requests() Resources {
	// Init containers run one after the other, each next to the sidecars that started before it. The
	// sidecars then keep running next to the regular containers.
	running := Resources{pods: 1}
	initPeak := Resources{}
	for _, c := range s.InitContainers {
		requests := c.Resources.Effective()
		for name, amount := range requests {
			initPeak[name] = max(initPeak[name], running[name]+amount)
		}
		if c.RestartPolicy == "Always" { // a sidecar
			running.Add(requests, 1)
		}
	}
	for _, c := range s.Containers {
		running.Add(c.Resources.Effective(), 1)
	}

	// The pod needs the larger amount of the two phases.
	for name, amount := range initPeak {
		running[name] = max(running[name], amount)
	}

	// The pod's own requests override those of its containers, which override its own limits.
	total := Resources{}
	maps.Copy(total, s.Resources.Limits)
	maps.Copy(total, running)
	maps.Copy(total, s.Resources.Requests)
	total.Add(s.Overhead, 1)
	return total
}

// Demand returns the pod's demand, for one rank.
func (p *Pod) Demand() Demand {
	d := Demand{Resources: p.Spec.Requests(), Reject: p.Spec.reject}
	hasAntiAffinity := slices.ContainsFunc(p.Spec.Affinity.PodAntiAffinity.Required, p.excludesItself)
	if hasAntiAffinity || p.Spec.usesHostPort() {
		d.MaxPerNode = 1
	}
	return d
}

// excludesItself reports whether the anti-affinity term t keeps copies of p on different nodes.
func (p *Pod) excludesItself(t affinityTerm) bool {
	if t.TopologyKey != hostnameLabel || t.LabelSelector == nil {
		return false
	}
	return t.LabelSelector.matches("", p.Metadata.Labels)
}

// Unmodeled names the pod's scheduling constraints that [Pod.Demand] does not fully reflect.
func (p *Pod) Unmodeled() []string {
	var names []string
	affinity := &p.Spec.Affinity
	if len(affinity.PodAffinity.Required) > 0 || len(affinity.PodAntiAffinity.Required) > 0 {
		names = append(names, "affinity to other pods")
	}
	if len(p.Spec.ResourceClaims) > 0 {
		names = append(names, "resourceClaims")
	}
	if len(p.Spec.SchedulingGates) > 0 {
		names = append(names, "schedulingGates")
	}
	if len(p.Spec.TopologySpreadConstraints) > 0 {
		names = append(names, "topologySpreadConstraints")
	}
	return names
}

// WithResourceTolerations returns a copy of p that tolerates taints named after the extended
// resources that it requests, as the ExtendedResourceToleration admission plugin arranges.
func (p *Pod) WithResourceTolerations() *Pod {
	admitted := *p
	admitted.Spec.Tolerations = slices.Clip(p.Spec.Tolerations) // so that append leaves p's array alone
	for name := range p.Spec.Requests() {
		isExtended := strings.Contains(name, "/")
		if isExtended {
			added := toleration{Key: name, Operator: "Exists", Effect: "NoSchedule"}
			admitted.Spec.Tolerations = append(admitted.Spec.Tolerations, added)
		}
	}
	return &admitted
}

// usesHostPort reports whether the pod occupies a port of its node, which a copy of it then cannot.
func (s *PodSpec) usesHostPort() bool {
	for _, c := range s.Containers {
		for _, port := range c.Ports {
			if port.HostPort != 0 || bool(s.HostNetwork) {
				return true
			}
		}
	}
	return false
}

// reject implements [Demand.Reject].
func (s *PodSpec) reject(n *Node) string {
	if s.NodeName != "" && s.NodeName != n.Name {
		return "nodeName does not match"
	}
	nodeSelector := selector{MatchLabels: s.NodeSelector}
	if !nodeSelector.matches(n.Name, n.Labels) {
		return "nodeSelector does not match"
	}
	if !s.matchesNodeAffinity(n) {
		return "node affinity does not match"
	}

	for _, t := range n.Taints {
		if t.Effect != "PreferNoSchedule" && !slices.ContainsFunc(s.Tolerations, t.toleratedBy) {
			keyAndValue := strings.TrimSuffix(t.Key+"="+t.Value, "=")
			return "untolerated taint " + keyAndValue + ":" + t.Effect
		}
	}
	return ""
}

// matchesNodeAffinity reports whether n satisfies the required node affinity, if there is one. One
// matching term suffices, but an empty term matches no node.
func (s *PodSpec) matchesNodeAffinity(n *Node) bool {
	required := s.Affinity.NodeAffinity.Required
	if required == nil {
		return true
	}

	for _, term := range required.NodeSelectorTerms {
		isEmpty := len(term.MatchExpressions) == 0 && len(term.MatchFields) == 0
		if !isEmpty && term.matches(n.Name, n.Labels) {
			return true
		}
	}
	return false
}

// Taint is a Kubernetes node taint.
type Taint struct{ Key, Value, Effect string }

type toleration struct{ Key, Operator, Value, Effect string }

func (t Taint) toleratedBy(o toleration) bool {
	// An empty effect or key matches all.
	effectMatches := o.Effect == "" || o.Effect == t.Effect
	keyMatches := o.Key == "" || o.Key == t.Key
	if !effectMatches || !keyMatches {
		return false
	}
	if o.Operator == "" || o.Operator == "Equal" {
		return o.Value == t.Value
	}

	// Exists, Gt and Lt mean the same as in a selector, with the taint as the only label.
	e := expression{Key: t.Key, Operator: o.Operator, Values: []string{o.Value}}
	return e.matches(map[string]string{t.Key: t.Value})
}

type affinityTerm struct {
	TopologyKey   string
	LabelSelector *selector
}

// selector is a label selector or a node selector term.
type selector struct {
	MatchLabels                   map[string]string
	MatchExpressions, MatchFields []expression
}

// matches reports whether the object with the given name and labels meets all conditions of s.
func (s selector) matches(name string, labels map[string]string) bool {
	for key, want := range s.MatchLabels {
		if value, ok := labels[key]; !ok || value != want {
			return false
		}
	}
	fields := map[string]string{"metadata.name": name}
	return allMatch(s.MatchExpressions, labels) && allMatch(s.MatchFields, fields)
}

func allMatch(expressions []expression, values map[string]string) bool {
	for _, e := range expressions {
		if !e.matches(values) {
			return false
		}
	}
	return true
}

type expression struct {
	Key, Operator string
	Values        []string
}

func (e expression) matches(labels map[string]string) bool {
	value, exists := labels[e.Key]
	switch e.Operator {
	case "In":
		return exists && slices.Contains(e.Values, value)
	case "NotIn":
		return !exists || !slices.Contains(e.Values, value)
	case "Exists":
		return exists
	case "DoesNotExist":
		return !exists
	case "Gt":
		number, bound, ok := e.integerOperands(value)
		return ok && number > bound
	case "Lt":
		number, bound, ok := e.integerOperands(value)
		return ok && number < bound
	}
	return false
}

// integerOperands parses the value of a label and the only value of e.
func (e expression) integerOperands(value string) (number, bound int, ok bool) {
	if len(e.Values) != 1 {
		return 0, 0, false
	}
	number, numberErr := strconv.Atoi(value)
	bound, boundErr := strconv.Atoi(e.Values[0])
	return number, bound, numberErr == nil && boundErr == nil
}
