// Package doctor checks the hosts of a job and explains what it finds; see docs/guides/doctor.md.
//
// [Run] records observations in a [Report]. The findings are a pure function of those observations,
// so a report from a real cluster can be loaded with [Load] and used as a test fixture.
package doctor

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/counters"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/gpustate"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/nccltests"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/pcie"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
)

const (
	formatPattern = "ringo-doctor/%d"
	formatVersion = 2
)

// format identifies the layout of a Report.
var format = fmt.Sprintf(formatPattern, formatVersion)

// Report is the result of a run.
type Report struct {
	Format    string `json:"format"`
	Launcher  string `json:"launcher,omitempty"`
	WorldSize int    `json:"world_size"`
	// Local marks the report of a single rank that could not reach rank 0 through the store.
	Local bool `json:"local,omitempty"`
	// Interrupted marks a report that was written after a signal, or in case of one.
	Interrupted bool `json:"interrupted,omitempty"`
	// Full marks a run of all paths, for which Paths has the verdicts.
	Full     bool      `json:"full,omitempty"`
	Paths    []Verdict `json:"paths,omitempty"`
	Findings []Finding `json:"findings"`
	Ranks    []Rank    `json:"ranks"` // in rank order, without the ranks that never reported
}

// A Finding is a problem that an operator can repair, or a note about something that may be intended.
type Finding struct {
	Cause   cause.Code `json:"cause"` // see docs/guides/doctor.md#findings
	Problem bool       `json:"problem"`
	Text    string     `json:"text"`
	Fix     string     `json:"fix"`
	Ranks   []int      `json:"ranks"`
}

// Rank holds the observations of one process. Ranks on one host can differ in any of them, for example
// if they run in separate containers.
type Rank struct {
	Rank int `json:"rank"`
	System
	Topology topo.Topology `json:"topology"`
	CUDA     string        `json:"cuda,omitempty"` // latest version that the driver supports
	NVML     gpustate.Host `json:"nvml,omitzero"`
	GPUs     []cuda.GPU    `json:"gpus,omitempty"`
	NoGPU    string        `json:"no_gpu,omitempty"` // why GPUs is empty, unless that is a failure

	// PCIe describes the rails and the visible GPUs, by PCI address.
	PCIe map[string]pcie.Device `json:"pcie,omitempty"`
	// PastErrors lists the link faults that the rails had counted before the tests.
	PastErrors []bench.NetworkCounter `json:"past_error_counters,omitempty"`

	GPU        string             `json:"gpu,omitempty"` // PCI address of this rank's GPU
	GPUTimes   map[string]float64 `json:"gpu_call_us,omitempty"`
	Transport  string             `json:"transport,omitempty"` // empty if Join failed
	Reason     string             `json:"transport_reason,omitempty"`
	Network    string             `json:"network,omitempty"` // see allreduce.Info
	NIC        string             `json:"nic,omitempty"`     // RDMA port
	GPUPath    string             `json:"gpu_path,omitempty"`
	PeerAccess bool               `json:"gpu_peer_access,omitempty"`

	// MachineRanks and MachineCPUs are the Ranks and CPUs of a transport.Host, or 0 if Join failed.
	MachineRanks int `json:"machine_ranks,omitempty"`
	MachineCPUs  int `json:"machine_cpus,omitempty"`

	Tuning Tuning `json:"tuning,omitzero"`

	// A full run has Paths instead of Tests.
	Paths []Outcome      `json:"paths,omitempty"`
	NCCL  *nccltests.Log `json:"nccl_tests,omitempty"`
	Names []string       `json:"names,omitempty"` // for Report.Anonymize to remove

	Tests     []Test                      `json:"tests,omitempty"`
	Sent      map[string]counters.Traffic `json:"sent,omitempty"` // by RDMA port, during the tests
	Counters  []bench.NetworkCounter      `json:"error_counters,omitempty"`
	Log       []Event                     `json:"log,omitempty"`
	Failures  []Failure                   `json:"failures,omitempty"`
	Inspected bool                        `json:"inspected,omitempty"` // the devices are listed
	Done      bool                        `json:"done"`
}

// A Test is the outcome of all collectives on one kind of buffer.
type Test struct {
	GPU     bool             `json:"gpu,omitempty"`
	Memory  bench.MemoryKind `json:"memory"`
	Checked int64            `json:"checked"` // elements, on all ranks
	Wrong   int64            `json:"wrong"`   // elements, on this rank
	// These describe the largest AllReduce.
	Bytes        int     `json:"allreduce_bytes"`
	Algorithm    string  `json:"allreduce_algorithm"`
	Microseconds float64 `json:"allreduce_us"`
}

func (t Test) String() string {
	if t.GPU {
		return string(t.Memory) + " GPU memory"
	}
	return string(t.Memory) + " host memory"
}

// An Event is a message that the library logged.
type Event struct {
	Level      slog.Level        `json:"level"`
	Message    string            `json:"message"`
	Attributes map[string]string `json:"attributes,omitempty"`
}

// A Failure is a step that returned an error or did not return.
type Failure struct {
	Step  string `json:"step"`
	Error string `json:"error"`
}

// Load reads a report that [Report.WriteJSON] wrote, and derives its findings again.
func Load(in io.Reader) (*Report, error) {
	const maxWorldSize = 1 << 20
	content, err := text.Read(in, input.Data)
	if err != nil {
		return nil, err
	}

	var r Report
	decodeErr := json.Unmarshal(content, &r)

	var version int
	_, _ = fmt.Sscanf(r.Format, formatPattern, &version) // any other format is reported below
	if err := fileversion.Check("report", version, formatVersion); err != nil {
		return nil, err
	}
	if decodeErr != nil {
		return nil, fmt.Errorf("not a report of ringo doctor: %w", decodeErr)
	}

	if r.Format != format {
		return nil, fmt.Errorf("report has format %q, want %q; create one with ringo doctor", r.Format, format)
	}
	if r.WorldSize < 1 || r.WorldSize > maxWorldSize {
		return nil, fmt.Errorf("report has world size %d, want 1 to %d", r.WorldSize, maxWorldSize)
	}
	previous := -1
	for _, k := range r.Ranks {
		if k.Rank <= previous || k.Rank >= r.WorldSize {
			return nil, fmt.Errorf("report lists rank %d, want increasing ranks below %d", k.Rank, r.WorldSize)
		}
		previous = k.Rank
	}

	r.restoreInspected()
	r.diagnose()
	return &r, nil
}

// restoreInspected sets Rank.Inspected in a report that was written without that key. The ranks of such a
// report inspected their devices before they reported anything. Without the key, the findings would ignore
// the settings of a rank that has crashed, although they may explain the crash.
func (r *Report) restoreInspected() {
	lacksKey := func(k Rank) bool { return k.Done && !k.Inspected }
	if r.Local || !slices.ContainsFunc(r.Ranks, lacksKey) {
		return
	}
	for i := range r.Ranks {
		r.Ranks[i].Inspected = true
	}
}

// WriteJSON writes the whole report.
func (r *Report) WriteJSON(w io.Writer) error {
	e := json.NewEncoder(w)
	e.SetIndent("", " ")
	return e.Encode(r)
}

// ErrProblems indicates that a report has at least one problem.
var ErrProblems = errors.New("doctor found problems")

// Err returns [ErrProblems] or nil.
func (r *Report) Err() error {
	if slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Problem }) {
		return ErrProblems
	}
	return nil
}
