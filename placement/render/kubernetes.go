package render

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"strings"
	"text/template"
	"time"

	"github.com/ringo-ccl/ringo/placement"
)

//go:embed job.yaml.tmpl
var jobText string

// jobTemplate writes a Service and a Job. All that it inserts is a number, a string as text writes it, or JSON, which YAML contains.
var jobTemplate = template.Must(template.New("job").Funcs(template.FuncMap{"text": yamlQuote, "json": func(v any) (string, error) {
	b, err := json.Marshal(v)
	return string(b), err
}}).Parse(jobText))

// yamlQuote is a string in YAML, as it stands.
func yamlQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

// manifest is what differs between the schedulers of Kubernetes.
type manifest struct {
	*request
	Comments          string
	NamespaceField    string       // the namespace, within braces
	Gang              string       // the objects that describe the gang
	Annotations       []annotation // of the pods
	Scheduler         string       // its name, if it is not the cluster's own
	Queued            bool         // by Kueue
	Grouped           bool         // by a PodGroup of Kubernetes itself
	LocationAnnotated bool         // an annotation tells the pods their places
}

type annotation struct{ Key, Value string }

func (m *manifest) String() (string, error) {
	if m.Namespace != "" {
		m.NamespaceField = ", namespace: " + yamlQuote(m.Namespace)
	}
	var b strings.Builder
	err := jobTemplate.Execute(&b, m)
	return b.String(), err
}

// podGroupHeader begins a PodGroup of that API.
func (r *request) podGroupHeader(version string) *strings.Builder {
	b := &strings.Builder{}
	fmt.Fprintf(b, "apiVersion: %s\nkind: PodGroup\nmetadata:\n  name: %s\n", version, yamlQuote(r.Name))
	if r.Namespace != "" {
		fmt.Fprintf(b, "  namespace: %s\n", yamlQuote(r.Namespace))
	}
	return b
}

// podGroup is the gang for kube-scheduler: all ranks in one domain of the nodes' label, or anywhere if that is "".
func (r *request) podGroup(label string) string {
	b := r.podGroupHeader("scheduling.k8s.io/v1beta1")
	fmt.Fprintf(b, "  annotations:\n    %s: %s\nspec:\n  schedulingPolicy: {gang: {minCount: %d}}\n", HintAnnotation, yamlQuote(r.Compact()), r.Ranks)
	if label != "" {
		fmt.Fprintf(b, "  schedulingConstraints: {topology: [{key: %s}]}\n", label)
	}
	b.WriteString("  disruptionMode: {all: {}}\n---\n")
	return b.String()
}

// kubeScheduler writes a submission for each level that fits: kube-scheduler knows one level, which must be.
func kubeScheduler(r *request) error {
	levels := r.FeasibleLevels()
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	var labeled []placement.Preference
	for i, w := range levels {
		if w.Label == "" && i < len(levels)-1 {
			r.unsupported("One %s: the topology does not say which label of the nodes tells it.", w.Name)
			continue
		}
		labeled = append(labeled, w)
	}
	if last := levels[len(levels)-1]; last.Required && last.Label == "" && !r.isCluster(last) {
		return fmt.Errorf("render: the job requires one %s, and the topology does not say which label of the nodes tells it", last.Name)
	}
	for i, w := range labeled {
		attempt := fmt.Sprintf("# Attempt %d of %d: all ranks in one %s.", i+1, len(labeled), w.Name)
		s := Submission{Level: w.Name}
		if i < len(labeled)-1 {
			s.Wait = time.Duration(w.WaitS * float64(time.Second)).Round(time.Second)
			attempt += " If it is not placed"
			if s.Wait > 0 {
				attempt += fmt.Sprintf(" after %v", s.Wait)
			}
			attempt += fmt.Sprintf(", delete it and take the next (arbench hint --attempt %d, or --submit).", i+2)
		}
		m := &manifest{request: r, Comments: attempt + "\n" + r.comments("# "), Gang: r.podGroup(w.Label), Grouped: true}
		var err error
		if s.Text, err = m.String(); err != nil {
			return err
		}
		r.Submissions = append(r.Submissions, s)
	}
	return nil
}

// ringsched leaves all levels to the plug-in, which reads the hint.
func ringsched(r *request) error {
	for _, w := range r.Levels[1:] {
		if w.Label == "" && !r.isCluster(w) {
			return fmt.Errorf("render: the topology does not say which label of the nodes tells their %s; ringsched needs it", w.Name)
		}
	}
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	r.unsupportedWait()
	return r.single(&manifest{Gang: r.podGroup(""), Grouped: true, LocationAnnotated: true, Scheduler: "ringsched"})
}

// kueue writes annotations: https://kueue.sigs.k8s.io/docs/concepts/topology_aware_scheduling/.
func kueue(r *request) error {
	if r.Queue == "" {
		return fmt.Errorf(`render: Kueue ignores jobs without a queue; give one, as in "run": {"queue": "team-a"}`)
	}
	m := &manifest{Queued: true}
	annotate := func(key, value string) {
		m.Annotations = append(m.Annotations, annotation{"kueue.x-k8s.io/" + key, value})
	}
	levels := r.FeasibleLevels()
	switch best, last := levels[0], levels[len(levels)-1]; {
	case last.Required && last.Label == "" && !r.isCluster(last):
		return fmt.Errorf("render: the topology does not say which label of the nodes tells their %s; Kueue needs it", last.Name)
	case best.Label == "" && len(levels) > 1:
		return fmt.Errorf("render: the topology does not say which label of the nodes tells their %s; Kueue needs it", best.Name)
	case last.Required && last.Label != "":
		annotate("podset-required-topology", last.Label)
		if len(levels) > 1 {
			r.unsupported("The wish for one %s within one %s: Kueue takes a level that must be or one that should be, and not both.", best.Name, last.Name)
		}
	case best.Label != "":
		annotate("podset-preferred-topology", best.Label)
	default:
		annotate("podset-unconstrained-topology", "true")
	}
	for _, w := range r.Levels {
		if r.Segment > 1 && w.Name == r.SegmentIn && w.Label == "" {
			return fmt.Errorf("render: the topology does not say which label of the nodes tells their %s; Kueue needs it for segments", w.Name)
		}
		if r.Segment > 1 && w.Name == r.SegmentIn {
			annotate("podset-slice-required-topology", w.Label)
			annotate("podset-slice-size", fmt.Sprint(r.Segment))
		}
	}
	r.unsupportedMin()
	r.unsupportedWait()
	return r.single(m)
}

// volcano writes a PodGroup: https://volcano.sh/en/docs/network_topology_aware_scheduling/. Its tiers are numbers, from the
// domains just above the nodes.
func volcano(r *request) error {
	b := r.podGroupHeader("scheduling.volcano.sh/v1beta1")
	queue := r.Queue
	if queue == "" {
		queue = "default"
	}
	fmt.Fprintf(b, "spec:\n  minMember: %d\n  queue: %s\n  networkTopology:", r.Ranks, yamlQuote(queue))
	tier := 0
	for i, w := range r.Levels {
		if w.Required {
			tier = max(i, 1)
		}
	}
	if tier == 1 && r.Levels[0].Required {
		r.unsupported("That all ranks must be on one node: for Volcano, a node is no tier.")
	}
	if tier > 0 {
		fmt.Fprintf(b, " {mode: hard, highestTierAllowed: %d}\n---\n", tier)
		r.unsupported("The names of levels: Volcano counts tiers. Tier %d should be the %s; kubectl get hypernodes shows whether it is.", tier, r.Levels[tier].Name)
	} else {
		b.WriteString(" {mode: soft}\n---\n")
	}
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	r.unsupportedWait()
	return r.single(&manifest{Gang: b.String(), Scheduler: "volcano", Annotations: []annotation{{"scheduling.k8s.io/group-name", r.Name}}})
}

// isCluster says that the level is the whole cluster.
func (r *request) isCluster(w placement.Preference) bool {
	return w.Name == r.Levels[len(r.Levels)-1].Name
}

// single is a scheduler that takes a hint in one go.
func (r *request) single(m *manifest) error {
	m.request, m.Comments = r, r.comments("# ")
	text, err := m.String()
	r.Submissions = []Submission{{Level: r.FeasibleLevels()[0].Name, Text: text}}
	return err
}
