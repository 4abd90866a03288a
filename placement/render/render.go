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

// The annotations by which pod groups, pods and the scheduler plug-in ringsched tell each other about placement.
const (
	HintAnnotation     = "ringo-ccl.github.io/hint"  // on a PodGroup: the placement.Hint, as JSON
	LocationAnnotation = "ringo-ccl.github.io/place" // on a pod: where it runs, as in "block=b1/rack=r7/node=n3"
)

// Program is what each rank runs, and under which circumstances.
type Program struct {
	// Command is the program and its arguments.
	Command []string `json:"command,omitempty"`
	// Image is the container image, for Kubernetes.
	Image string `json:"image,omitempty"`
	// Resources is what each rank needs there, as in {"nvidia.com/gpu": "1"}.
	Resources map[string]string `json:"resources,omitempty"`
	// Namespace is that of the Kubernetes objects; "": the user's.
	Namespace string `json:"namespace,omitempty"`
	// Queue is the queue or partition to which the job is submitted.
	Queue string `json:"queue,omitempty"`
}

// ParseProgram reads the member "run" of a job's JSON form.
func ParseProgram(job []byte) (*Program, error) {
	var j struct {
		Run Program `json:"run"`
	}
	if err := json.Unmarshal(job, &j); err != nil {
		return nil, fmt.Errorf("render: no program: %w", err)
	}
	return &j.Run, nil
}

// GPUs is how many a rank needs; 0 if the program does not say it.
func (p *Program) GPUs() int {
	for name, count := range p.Resources {
		if strings.HasSuffix(name, "/gpu") {
			n, _ := strconv.Atoi(count) // checkObjects says what is wrong with it
			return n
		}
	}
	return 0
}

// Submission is a complete text for a scheduler.
type Submission struct {
	// Level is the level in one domain of which the text puts all ranks.
	Level string
	// Wait is how long to wait for that before the next submission is tried instead; 0: it is the last, or nobody knows.
	Wait time.Duration
	Text string
}

// Result is a hint in a scheduler's words.
type Result struct {
	// Submissions are tried in their order.
	Submissions []Submission
	// Unsupported is what the scheduler cannot carry, in sentences.
	Unsupported []string
}

// Target is a scheduler or launcher.
type Target struct {
	Name        string
	Description string // what its text is

	// Kubernetes says that the text is objects of Kubernetes: it needs an image, and names that Kubernetes takes.
	Kubernetes bool

	needsNodes bool // needs to know where the ranks will run
	write      func(*request) error
}

// request is a hint that is being written for a target.
type request struct {
	*placement.Hint
	*Program
	Result
}

func (r *request) unsupported(format string, args ...any) {
	r.Unsupported = append(r.Unsupported, fmt.Sprintf(format, args...))
}

// What several schedulers cannot carry.

func (r *request) unsupportedOrder() {
	r.unsupported("The order of the ranks. Ringo's rings follow the topology all the same.")
}

func (r *request) unsupportedMin() {
	if r.Min < r.Ranks { // a job with fewer processes would have ranks that wait for the others
		r.unsupported("The job could do with %d ranks.", r.Min)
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
		r.unsupported("How long waiting for one %s pays.", best.Name)
	}
}

// Targets are all that there are.
func Targets() []Target {
	return []Target{
		{Name: "kubernetes", Description: "a Job with its PodGroup, for kube-scheduler from 1.37", Kubernetes: true, write: kubeScheduler},
		{Name: "ringsched", Description: "the same for kube-scheduler with the plug-in of deploy/ringsched", Kubernetes: true, write: ringsched},
		{Name: "kueue", Description: "a Job for Kueue with topology-aware scheduling", Kubernetes: true, write: kueue},
		{Name: "volcano", Description: "a Job with a PodGroup of Volcano", Kubernetes: true, write: volcano},
		{Name: "slurm", Description: "a script for sbatch", write: slurm},
		{Name: "slurm-hosts", Description: "the host of each rank, for SLURM_HOSTFILE and --distribution=arbitrary", needsNodes: true, write: hosts},
		{Name: "openmpi", Description: "the host of each rank, for mpirun --hostfile FILE --map-by seq", needsNodes: true, write: openMPI},
		{Name: "mpich", Description: "hosts in the order of the ranks, for mpiexec -f FILE", needsNodes: true, write: mpich},
		{Name: "torchrun", Description: "a command for each node", needsNodes: true, write: torchrun},
	}
}

// Render writes h for the target of that name.
func Render(target string, h *placement.Hint, p *Program) (*Result, error) {
	targets := Targets()
	at := slices.IndexFunc(targets, func(t Target) bool { return t.Name == target })
	if at < 0 {
		var names []string
		for _, t := range targets {
			names = append(names, t.Name)
		}
		return nil, fmt.Errorf("render: there is no target %q; there are %s", target, strings.Join(names, ", "))
	}
	t := targets[at]
	if t.Kubernetes {
		if err := validateKubernetes(h, p); err != nil {
			return nil, err
		}
	}
	if t.needsNodes && len(h.Nodes) == 0 {
		return nil, errors.New("render: there is no room for the ranks now, so nobody knows their hosts")
	}
	r := &request{Hint: h, Program: p}
	if err := t.write(r); err != nil {
		return nil, err
	}
	return &r.Result, nil
}

// What Kubernetes takes: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/ and .../labels/.
var (
	dnsLabel  = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)
	imageName = regexp.MustCompile(`^[\w][\w.:/@-]*$`)
	quantity  = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?(m|[kMGTPE]i?|Ki)?$`)
	labelKey  = regexp.MustCompile(`^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-\w.]{0,61}[A-Za-z0-9])?$`)
)

// validateKubernetes says what Kubernetes would refuse, or misunderstand.
func validateKubernetes(h *placement.Hint, p *Program) error {
	host := fmt.Sprintf("%s-%d", h.Name, h.Ranks-1)
	switch {
	case !dnsLabel.MatchString(h.Name) || !dnsLabel.MatchString(host):
		return fmt.Errorf("render: the job is called %q; Kubernetes wants lower-case letters, digits and dashes, and with the rank's number no more than 63 of them", h.Name)
	case p.Namespace != "" && !dnsLabel.MatchString(p.Namespace):
		return fmt.Errorf("render: %q is no namespace: want lower-case letters, digits and dashes", p.Namespace)
	case !imageName.MatchString(p.Image):
		return fmt.Errorf(`render: %q is no container image; give one in the job, as in "run": {"image": "registry.example/train:1"}`, p.Image)
	case p.Queue != "" && !dnsLabel.MatchString(p.Queue):
		return fmt.Errorf("render: %q is no queue: want lower-case letters, digits and dashes", p.Queue)
	}
	for name, q := range p.Resources {
		if !labelKey.MatchString(name) || !quantity.MatchString(q) {
			return fmt.Errorf("render: resource %q: %q; want a name such as nvidia.com/gpu and a quantity such as 1, 500m or 16Gi", name, q)
		}
	}
	for _, w := range h.Levels {
		if w.Label != "" && !labelKey.MatchString(w.Label) {
			return fmt.Errorf("render: level %s has the label %q, which no node can have", w.Name, w.Label)
		}
	}
	return nil
}

// comments are the reasons and what is lost, as lines that begin with a mark.
func (r *request) comments(prefix string) string {
	var b strings.Builder
	for _, reason := range r.Reasons {
		b.WriteString(prefix + reason + "\n")
	}
	for _, feature := range r.Unsupported {
		b.WriteString(prefix + "Not carried: " + feature + "\n")
	}
	return b.String()
}
