package render

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/placement"
)

// Kubernetes annotations used by the ringsched scheduler plugin.
const (
	HintAnnotation     = "ringo-ccl.github.io/hint"  // on a PodGroup: the JSON-encoded hint
	LocationAnnotation = "ringo-ccl.github.io/place" // on a pod: its location
)

// Program describes what each rank runs and where the job is submitted.
type Program struct {
	// Command is the program and its arguments.
	Command []string `json:"command,omitempty"`
	// Image is the container image, for Kubernetes.
	Image string `json:"image,omitempty"`
	// Resources holds the resource limits of each rank, such as {"nvidia.com/gpu": "1"}.
	Resources map[string]string `json:"resources,omitempty"`
	// Namespace is the Kubernetes namespace. If it is empty, kubectl's current namespace applies.
	Namespace string `json:"namespace,omitempty"`
	// Queue is the queue or partition to which the job is submitted.
	Queue string `json:"queue,omitempty"`
}

// ParseProgram decodes the "run" field of a JSON-encoded job.
func ParseProgram(job []byte) (*Program, error) {
	var j struct {
		Run Program `json:"run"`
	}
	if err := json.Unmarshal(job, &j); err != nil {
		return nil, fmt.Errorf("render: parse program: %w", err)
	}
	return &j.Run, nil
}

// GPUs returns the number of GPUs per rank, or 0 if Resources does not specify a whole number.
func (p *Program) GPUs() int {
	for name, count := range p.Resources {
		if strings.HasSuffix(name, "/gpu") {
			n, _ := strconv.Atoi(count)
			return n
		}
	}
	return 0
}

// Submission is a complete manifest, script or host file.
type Submission struct {
	// Level is the topology level that the submission requests. It is empty for launchers.
	Level string
	// Wait is how long to wait for the job to be scheduled before trying the next submission. It is
	// zero for the last submission and when the job's run time is unknown.
	Wait time.Duration
	Text string
}

// Result is a hint rendered for one target.
type Result struct {
	// Submissions lists the alternatives to try, best first.
	Submissions []Submission
	// Unsupported describes the parts of the hint that the target cannot express.
	Unsupported []string
}

// Target is a scheduler or launcher.
type Target struct {
	Name        string
	Description string // describes the output

	// Kubernetes is set if the output is a manifest, which requires an image and valid object
	// names.
	Kubernetes bool

	needsNodes bool // requires Hint.Nodes
	write      func(*request) error
}

// request holds the input and output of one Render call.
type request struct {
	*placement.Hint
	*Program
	Result
}

func (r *request) unsupported(format string, args ...any) {
	r.Unsupported = append(r.Unsupported, fmt.Sprintf(format, args...))
}

func (r *request) unsupportedOrder() {
	r.unsupported("Rank order. Ringo still orders its rings by topology.")
}

func (r *request) unsupportedMin() {
	// A partially started job would wait for its missing ranks, so the gang is always complete.
	if r.Min < r.Ranks {
		r.unsupported("Running with as few as %d ranks.", r.Min)
	}
}

func (r *request) unsupportedMinAndSegments() {
	r.unsupportedMin()
	if r.Segment > 1 {
		r.unsupported("Segments of %d ranks in one %s.", r.Segment, r.SegmentIn)
	}
}

func (r *request) unsupportedWait() {
	if best := r.FeasibleLevels()[0]; best.WaitS >= 1 {
		r.unsupported("Waiting for one %s before falling back to the next level.", best.Name)
	}
}

// Targets returns the supported schedulers and launchers.
func Targets() []Target {
	return []Target{
		{Name: "kubernetes", Description: "a Job and PodGroup for kube-scheduler 1.37 or later", Kubernetes: true, write: kubeScheduler},
		{Name: "ringsched", Description: "a Job and PodGroup for deploy/ringsched", Kubernetes: true, write: ringsched},
		{Name: "kueue", Description: "a Job for Kueue with topology-aware scheduling", Kubernetes: true, write: kueue},
		{Name: "volcano", Description: "a Job and PodGroup for Volcano", Kubernetes: true, write: volcano},
		{Name: "slurm", Description: "an sbatch script", write: slurm},
		{Name: "slurm-hosts", Description: "a SLURM_HOSTFILE for --distribution=arbitrary", needsNodes: true, write: hosts},
		{Name: "openmpi", Description: "a host file for mpirun --hostfile FILE --map-by seq", needsNodes: true, write: openMPI},
		{Name: "mpich", Description: "a host file for mpiexec -f FILE", needsNodes: true, write: mpich},
		{Name: "torchrun", Description: "one torchrun command per node", needsNodes: true, write: torchrun},
	}
}

// Render renders h and p for the named target; see [Targets]. It returns an error if the target is
// unknown, or if information that the target requires is missing or invalid.
func Render(target string, h *placement.Hint, p *Program) (*Result, error) {
	targets := Targets()
	i := slices.IndexFunc(targets, func(t Target) bool { return t.Name == target })
	if i < 0 {
		var names []string
		for _, t := range targets {
			names = append(names, t.Name)
		}
		return nil, fmt.Errorf("render: unknown target %q; want one of %s", target, strings.Join(names, ", "))
	}
	t := targets[i]
	if t.Kubernetes {
		if err := validateKubernetes(h, p); err != nil {
			return nil, err
		}
	}
	if t.needsNodes && len(h.Nodes) == 0 {
		return nil, errors.New("render: cannot assign hosts: not enough free slots")
	}
	r := &request{Hint: h, Program: p}
	if err := t.write(r); err != nil {
		return nil, err
	}
	return &r.Result, nil
}

// Kubernetes syntax rules. See https://kubernetes.io/docs/concepts/overview/working-with-objects/.
var (
	dnsLabel  = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)
	imageName = regexp.MustCompile(`^[\w][\w.:/@-]*$`)
	quantity  = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?(m|[kMGTPE]i?|Ki)?$`)
	labelKey  = regexp.MustCompile(`^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-\w.]{0,61}[A-Za-z0-9])?$`)
)

// validateKubernetes checks the values that are inserted into a manifest.
func validateKubernetes(h *placement.Hint, p *Program) error {
	host := fmt.Sprintf("%s-%d", h.Name, h.Ranks-1)
	switch {
	case !dnsLabel.MatchString(h.Name) || !dnsLabel.MatchString(host):
		return fmt.Errorf("render: invalid job name %q; Kubernetes allows lowercase letters, digits and dashes, "+
			"and at most 63 characters including the rank suffix", h.Name)
	case p.Namespace != "" && !dnsLabel.MatchString(p.Namespace):
		return fmt.Errorf("render: invalid namespace %q; use lowercase letters, digits and dashes", p.Namespace)
	case !imageName.MatchString(p.Image):
		return fmt.Errorf(`render: invalid container image %q; set one, for example "run": {"image": "registry.example/train:1"}`, p.Image)
	case p.Queue != "" && !dnsLabel.MatchString(p.Queue):
		return fmt.Errorf("render: invalid queue %q; use lowercase letters, digits and dashes", p.Queue)
	}
	for name, q := range p.Resources {
		if !labelKey.MatchString(name) || !quantity.MatchString(q) {
			return fmt.Errorf("render: invalid resource %q: %q; "+
				"want a name such as nvidia.com/gpu and a quantity such as 1, 500m or 16Gi", name, q)
		}
	}
	for _, pref := range h.Levels {
		if pref.Label != "" && !labelKey.MatchString(pref.Label) {
			return fmt.Errorf("render: level %s has invalid label key %q", pref.Name, pref.Label)
		}
	}
	return nil
}

// comments formats the hint's reasons and unsupported parts as lines that start with prefix.
func (r *request) comments(prefix string) string {
	var b strings.Builder
	for _, reason := range r.Reasons {
		b.WriteString(prefix + reason + "\n")
	}
	for _, feature := range r.Unsupported {
		b.WriteString(prefix + "Unsupported: " + feature + "\n")
	}
	return b.String()
}
