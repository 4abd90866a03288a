package render

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Input is a hint and the job to which it applies.
type Input struct {
	*placement.Hint
	Cluster *inventory.Cluster
	// Fabric names the level that Slurm never spans, if any.
	Fabric string
	// Manifest is required for Kubernetes targets and Script for Slurm. Neither is modified.
	Manifest *jobspec.Manifest
	Script   *jobspec.Script
	// Command is the program that a launcher starts. Queue applies if Manifest names none.
	Command []string
	Queue   string
}

// Submission is a complete manifest, script or host file.
type Submission struct {
	Text string

	// The remaining fields are set only for Kubernetes.

	Manifest      *jobspec.Manifest // the parsed form of Text
	Target, Queue string
	// Level is the level to which the pods are confined. Within is its node label, which is empty
	// for the cluster.
	Level, Within string
	// Labels lists the node labels that the submission relies on.
	Labels []string
	// Wait is how long to wait for the job to be scheduled before trying the next submission. It is
	// zero for the last submission and when the hint has no waiting time.
	Wait time.Duration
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

	// Kubernetes is set if the output is a manifest.
	Kubernetes bool

	needsNodes bool                 // requires Hint.Nodes
	write      func(*request) error // fills in the request's Result
}

// request holds the input and output of one Render call.
type request struct {
	Input
	Result
	conflict error // between the hint and the manifest
}

// unsupported notes a part of the hint that the target cannot express. It appears only in the
// submissions that are rendered afterward.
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
	r.unsupportedSegments()
}

func (r *request) unsupportedSegments() {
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
		{Name: "kubernetes", Description: "pod affinity, or podgroup if the cluster has it", Kubernetes: true, write: affinity},
		{Name: "podgroup", Description: "a PodGroup for kube-scheduler 1.37 with feature gates", Kubernetes: true, write: podGroup},
		{Name: "ringsched", Description: "a PodGroup for deploy/ringsched", Kubernetes: true, write: ringsched},
		{Name: "kueue", Description: "annotations for Kueue's topology-aware scheduling", Kubernetes: true, write: kueue},
		{Name: "volcano", Description: "a PodGroup for Volcano", Kubernetes: true, write: volcano},
		{Name: "kai", Description: "annotations for KAI Scheduler", Kubernetes: true, write: kai},
		{Name: "slurm", Description: "options in an sbatch script", write: slurm},
		{Name: "slurm-hosts", Description: "a SLURM_HOSTFILE for --distribution=arbitrary", needsNodes: true, write: hosts},
		{Name: "openmpi", Description: "a host file for mpirun --hostfile FILE --map-by seq", needsNodes: true, write: openMPI},
		{Name: "mpich", Description: "a host file for mpiexec -f FILE", needsNodes: true, write: mpich},
		{Name: "torchrun", Description: "one torchrun command per node", needsNodes: true, write: torchrun},
	}
}

// Render renders a hint. It returns an error if information that the target requires is missing or
// contradicts the manifest.
func (t Target) Render(in Input) (*Result, error) {
	if t.needsNodes && len(in.Nodes) == 0 {
		return nil, errors.New("cannot assign hosts: not enough free slots")
	}
	r := &request{Input: in}
	if err := t.write(r); err != nil {
		return nil, err
	}
	return &r.Result, nil
}

// Lookup returns the named target, or the zero Target if there is none.
func Lookup(name string) Target {
	for _, t := range Targets() {
		if t.Name == name {
			return t
		}
	}
	return Target{}
}

// isCluster reports whether pref is the outermost level.
func (r *request) isCluster(pref placement.Preference) bool {
	return r.levelIndex(pref.Name) == len(r.Levels)-1
}

// levelIndex returns the index of the named level, or -1.
func (r *request) levelIndex(name string) int {
	return slices.IndexFunc(r.Levels, func(pref placement.Preference) bool { return pref.Name == name })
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
