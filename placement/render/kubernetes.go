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

// jobTemplate renders a Service and a Job. To prevent YAML injection, it inserts user input only as
// numbers, quoted strings or JSON.
var jobTemplate = template.Must(template.New("job").Funcs(template.FuncMap{"quote": yamlQuote, "json": func(v any) (string, error) {
	b, err := json.Marshal(v)
	return string(b), err
}}).Parse(jobText))

// yamlQuote returns s as a single-quoted YAML scalar.
func yamlQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

// manifest is the input of jobTemplate.
type manifest struct {
	*request
	Comments          string
	NamespaceField    string       // ", namespace: NAME" for a flow mapping, or empty
	Gang              string       // PodGroup manifest, if any
	Annotations       []annotation // pod annotations
	Scheduler         string       // empty for the default scheduler
	Queued            bool         // Kueue admits the job
	Grouped           bool         // the pods belong to a native PodGroup
	LocationAnnotated bool         // the scheduler sets LocationAnnotation on the pods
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

// podGroupHeader starts a PodGroup manifest with the given API version.
func (r *request) podGroupHeader(version string) *strings.Builder {
	b := &strings.Builder{}
	fmt.Fprintf(b, "apiVersion: %s\nkind: PodGroup\nmetadata:\n  name: %s\n", version, yamlQuote(r.Name))
	if r.Namespace != "" {
		fmt.Fprintf(b, "  namespace: %s\n", yamlQuote(r.Namespace))
	}
	return b
}

// podGroup returns a native PodGroup that confines the gang to nodes with the same value of label.
// An empty label means no constraint.
func (r *request) podGroup(label string) string {
	b := r.podGroupHeader("scheduling.k8s.io/v1beta1")
	fmt.Fprintf(b, "  annotations:\n    %s: %s\nspec:\n  schedulingPolicy: {gang: {minCount: %d}}\n",
		HintAnnotation, yamlQuote(r.Compact()), r.Ranks)
	if label != "" {
		fmt.Fprintf(b, "  schedulingConstraints: {topology: [{key: %s}]}\n", label)
	}
	b.WriteString("  disruptionMode: {all: {}}\n---\n")
	return b.String()
}

// kubeScheduler renders one submission per feasible level, because kube-scheduler supports only a
// single, required level.
func kubeScheduler(r *request) error {
	levels := r.FeasibleLevels()
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	var labeled []placement.Preference
	for i, pref := range levels {
		if pref.Label == "" && i < len(levels)-1 {
			r.unsupported("Preference for one %s, because that level has no node label.", pref.Name)
			continue
		}
		labeled = append(labeled, pref)
	}
	if last := levels[len(levels)-1]; last.Required && last.Label == "" && !r.isCluster(last) {
		return errNoLabel(last.Name, "kube-scheduler")
	}
	for i, pref := range labeled {
		attempt := fmt.Sprintf("# Attempt %d of %d: all ranks in one %s.", i+1, len(labeled), pref.Name)
		s := Submission{Level: pref.Name}
		if i < len(labeled)-1 {
			s.Wait = time.Duration(pref.WaitS * float64(time.Second)).Round(time.Second)
			attempt += " If it is not scheduled"
			if s.Wait > 0 {
				attempt += fmt.Sprintf(" after %v", s.Wait)
			}
			attempt += fmt.Sprintf(", delete it and try the next (arbench hint --attempt %d, or --submit).", i+2)
		}
		m := &manifest{request: r, Comments: attempt + "\n" + r.comments("# "), Gang: r.podGroup(pref.Label), Grouped: true}
		var err error
		if s.Text, err = m.String(); err != nil {
			return err
		}
		r.Submissions = append(r.Submissions, s)
	}
	return nil
}

func errNoLabel(level, scheduler string) error {
	return fmt.Errorf("render: level %s has no node label in the topology; %s requires one", level, scheduler)
}

// ringsched renders an unconstrained PodGroup. The plugin reads the levels from the hint annotation.
func ringsched(r *request) error {
	for _, pref := range r.Levels[1:] {
		if pref.Label == "" && !r.isCluster(pref) {
			return errNoLabel(pref.Name, "ringsched")
		}
	}
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	r.unsupportedWait()
	return r.single(&manifest{Gang: r.podGroup(""), Grouped: true, LocationAnnotated: true, Scheduler: "ringsched"})
}

// kueue renders a Job with topology annotations. See
// https://kueue.sigs.k8s.io/docs/concepts/topology_aware_scheduling/.
func kueue(r *request) error {
	if r.Queue == "" {
		return fmt.Errorf(`render: Kueue ignores jobs without a queue; set one, for example "run": {"queue": "team-a"}`)
	}
	m := &manifest{Queued: true}
	annotate := func(key, value string) {
		m.Annotations = append(m.Annotations, annotation{"kueue.x-k8s.io/" + key, value})
	}
	levels := r.FeasibleLevels()
	switch best, last := levels[0], levels[len(levels)-1]; {
	case last.Required && last.Label == "" && !r.isCluster(last):
		return errNoLabel(last.Name, "Kueue")
	case best.Label == "" && len(levels) > 1:
		return errNoLabel(best.Name, "Kueue")
	case last.Required && last.Label != "":
		annotate("podset-required-topology", last.Label)
		if len(levels) > 1 {
			r.unsupported("Preference for one %s within one %s. Kueue accepts a required or a preferred level, but not both.",
				best.Name, last.Name)
		}
	case best.Label != "":
		annotate("podset-preferred-topology", best.Label)
	default:
		annotate("podset-unconstrained-topology", "true")
	}
	for _, pref := range r.Levels {
		if r.Segment > 1 && pref.Name == r.SegmentIn && pref.Label == "" {
			return errNoLabel(pref.Name, "Kueue")
		}
		if r.Segment > 1 && pref.Name == r.SegmentIn {
			annotate("podset-slice-required-topology", pref.Label)
			annotate("podset-slice-size", fmt.Sprint(r.Segment))
		}
	}
	r.unsupportedMin()
	r.unsupportedWait()
	return r.single(m)
}

// volcano renders a Job and a Volcano PodGroup. Tier 1 is the level directly above the nodes. See
// https://volcano.sh/en/docs/network_topology_aware_scheduling/.
func volcano(r *request) error {
	b := r.podGroupHeader("scheduling.volcano.sh/v1beta1")
	queue := r.Queue
	if queue == "" {
		queue = "default"
	}
	fmt.Fprintf(b, "spec:\n  minMember: %d\n  queue: %s\n  networkTopology:", r.Ranks, yamlQuote(queue))
	tier := 0
	for i, pref := range r.Levels {
		if pref.Required {
			tier = max(i, 1)
		}
	}
	if tier == 1 && r.Levels[0].Required {
		r.unsupported("Requiring a single node. Volcano has no tier for nodes.")
	}
	if tier > 0 {
		fmt.Fprintf(b, " {mode: hard, highestTierAllowed: %d}\n---\n", tier)
		r.unsupported("Level names. Volcano uses tier numbers; check with kubectl get hypernodes that tier %d is the %s.",
			tier, r.Levels[tier].Name)
	} else {
		b.WriteString(" {mode: soft}\n---\n")
	}
	r.unsupportedMinAndSegments()
	r.unsupportedOrder()
	r.unsupportedWait()
	annotations := []annotation{{"scheduling.k8s.io/group-name", r.Name}}
	return r.single(&manifest{Gang: b.String(), Scheduler: "volcano", Annotations: annotations})
}

// isCluster reports whether pref is the outermost level.
func (r *request) isCluster(pref placement.Preference) bool {
	return pref.Name == r.Levels[len(r.Levels)-1].Name
}

// single renders m as the only submission.
func (r *request) single(m *manifest) error {
	m.request, m.Comments = r, r.comments("# ")
	text, err := m.String()
	r.Submissions = []Submission{{Level: r.FeasibleLevels()[0].Name, Text: text}}
	return err
}
