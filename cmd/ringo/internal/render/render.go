package render

import (
	"errors"
	"fmt"
	"slices"
	"strings"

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
}

// Submission is a complete manifest, script or host file.
type Submission struct {
	Text string
	// Unsupported describes the parts of the hint that the target cannot express.
	Unsupported []string

	// The remaining fields are set only for Kubernetes.

	Manifest      *jobspec.Manifest // the parsed form of Text
	Target, Queue string
	// Level is the level at which the pods must share a domain.
	Level string
	// Labels lists the node labels that the submission relies on.
	Labels []string
}

// Target is a scheduler or launcher.
type Target struct {
	Name        string
	Description string // describes the output

	// Kubernetes is set if the output is a manifest.
	Kubernetes bool

	write func(*request) error // fills in the request's output
}

// request holds the input and output of one Render call.
type request struct {
	Input
	out      Submission
	conflict error // between the hint and the manifest

	// needsFixedNodes is what Slurm could do only if the script set the number of nodes.
	needsFixedNodes string
}

// unsupported notes a part of the hint that the target cannot express.
func (r *request) unsupported(format string, args ...any) {
	r.out.Unsupported = append(r.out.Unsupported, fmt.Sprintf(format, args...))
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
		{Name: "kueue", Description: "annotations for Kueue's topology-aware scheduling", Kubernetes: true, write: kueue},
		{Name: "volcano", Description: "a PodGroup for Volcano", Kubernetes: true, write: volcano},
		{Name: "slurm", Description: "options in an sbatch script", write: slurm},
		{Name: "openmpi", Description: "a host file for mpirun --hostfile FILE --map-by seq", write: openMPI},
	}
}

// Render renders a hint. It returns an error if information that the target requires is missing or
// contradicts the manifest.
func (t Target) Render(in Input) (*Submission, error) {
	if t.Kubernetes && t.Name != "volcano" && in.Manifest.IsVolcanoJob() {
		return nil, errors.New("only Volcano schedules a Job of batch.volcano.sh; use --for volcano")
	}

	r := &request{Input: in, out: Submission{Target: t.Name}}
	if err := t.write(r); err != nil {
		return nil, err
	}
	return &r.out, nil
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

// comments formats the hint's reasons as comment lines.
func (r *request) comments() string {
	var b strings.Builder
	for _, reason := range r.Reasons {
		b.WriteString("# " + reason + "\n")
	}
	return b.String()
}
