package bench

import (
	"math"
	"os"
	"time"
)

// SchemaVersion is the version of the JSON document. It grows when a name is
// removed or changes its meaning, not when one is added.
const SchemaVersion = 2

// Report is everything that a run found; its JSON form uses nccl-tests' names.
type Report struct {
	SchemaVersion int       `json:"schema_version"`
	StartTime     time.Time `json:"start_time"`
	// Args is the command line, and Env what of the environment bears on the run, as
	// NAME=value; see Environment.
	Args                []string    `json:"args"`
	Env                 []string    `json:"env"`
	Config              Setup       `json:"config"`
	Results             []Result    `json:"results"`
	OutOfBounds         OutOfBounds `json:"out_of_bounds"`
	AverageBusBandwidth Average     `json:"average_bus_bandwidth"`
	Errors              []string    `json:"errors"`
	// Network is what went wrong on the hosts' networks meanwhile; see GatherNetwork.
	Network []NetworkCounter `json:"network_counters"`
	EndTime time.Time        `json:"end_time"`

	// The sums over all rows that were added, also of those no longer in Results.
	busBW, bandwidths Bandwidth
	checked           int64
}

// Setup says what was measured, where and how.
type Setup struct {
	Program     string       `json:"program"`
	Library     string       `json:"library"`
	Go          string       `json:"go"`
	Ranks       int          `json:"ranks"`
	Transport   string       `json:"transport"`
	Reason      string       `json:"transport_why"`
	Interface   string       `json:"network_interface,omitempty"` // rank 0's between hosts, and how fast it claims to be
	Algorithm   string       `json:"algorithm"`
	SubChunk    int          `json:"subchunk_bytes"`
	Depth       int          `json:"depth"`
	Conns       int          `json:"conns"`
	Mode        Mode         `json:"mode"`
	MinBytes    int          `json:"minimum_bytes"`
	MaxBytes    int          `json:"maximum_bytes"`
	Factor      int          `json:"step_factor"`
	StepBytes   int          `json:"step_bytes"`
	Iterations  int          `json:"iterations"`
	WarmUp      int          `json:"warmup_iters"`
	Exact       bool         `json:"exact_iters"` // not fewer for large sizes
	Check       bool         `json:"validation"`
	Seed        uint64       `json:"seed"`
	Percentiles []Percentile `json:"percentiles,omitempty"`
	Units       Units        `json:"units"`
	Devices     []Device     `json:"devices"` // by rank
}

// Units spells out the units of a Report's numbers.
type Units struct {
	Size      string `json:"size"`
	Time      string `json:"time"`
	Bandwidth string `json:"bandwidth"`
}

// ReportUnits are the units that every Report uses.
var ReportUnits = Units{Size: "bytes", Time: "us", Bandwidth: "GB/s (10^9 bytes per second)"}

// Result is one row: one collective, type, operator and size.
type Result struct {
	Size       int         `json:"size"`  // bytes, of a rank's longer buffer
	Count      int         `json:"count"` // elements, of one block where ranks have blocks
	Type       string      `json:"type"`
	Op         string      `json:"redop"`
	Root       int         `json:"root"` // -1 where all ranks are alike
	OutOfPlace Measurement `json:"out_of_place"`
	InPlace    Measurement `json:"in_place"`
	Iterations int         `json:"actual_iterations"`
	Collective string      `json:"collective"`
	Ranks      int         `json:"ranks"`
	Transport  string      `json:"transport"`
	Algorithm  string      `json:"algorithm"`
	Mode       Mode        `json:"mode"`
	Quantiles              // of the in-place iterations
	// Percentiles are those that Setup.Percentiles asks for, in microseconds, of the in-place iterations.
	Percentiles map[Percentile]float64 `json:"percentiles_us,omitempty"`
	// CPU is the processor time in microseconds that all ranks together used per
	// in-place iteration, waiting included.
	CPU float64 `json:"cpu_us"`
	// Pipeline is there when Config.Stages is set.
	Pipeline *Pipeline `json:"pipeline,omitempty"`
	// Repeats is there when Config.Repeats is not 0, and complete when Run has returned.
	Repeats *Repeats `json:"repeats,omitempty"`

	// Checked counts the elements that were compared, over both placements and
	// all ranks.
	Checked int64 `json:"checked"`
}

// Measurement is the measurement with separate buffers or with one.
type Measurement struct {
	Time   float64   `json:"time"` // microseconds
	AlgBW  Bandwidth `json:"alg_bw"`
	BusBW  Bandwidth `json:"bus_bw"`
	NWrong *int64    `json:"nwrong"` // nil when nothing was checked
	// Separate is set in place where the collective has no such form, as AllToAll: what was
	// measured has separate buffers all the same, and is not checked again.
	Separate bool `json:"separate_buffers,omitempty"`
}

// Wrong is the number of wrong elements found, 0 when nothing was checked.
func (p Measurement) Wrong() int64 {
	if p.NWrong == nil {
		return 0
	}
	return *p.NWrong
}

// OutOfBounds counts the wrong elements of all results.
type OutOfBounds struct {
	Count int64 `json:"count"`
	Okay  bool  `json:"okay"`
}

// Average is the mean bus bandwidth over all rows and placements, small sizes
// included, as nccl-tests defines it.
type Average struct {
	Bandwidth Bandwidth `json:"bandwidth"`
	Okay      bool      `json:"okay"`
}

// NewReport starts the report of a run that starts now in this process.
func NewReport(s Setup) *Report {
	return &Report{
		SchemaVersion: SchemaVersion, StartTime: now(), Args: os.Args, Env: Environment(os.Environ()),
		Config: s, Results: []Result{}, Errors: []string{}, Network: []NetworkCounter{},
		OutOfBounds:         OutOfBounds{Okay: true},
		AverageBusBandwidth: Average{Bandwidth: Bandwidth(math.NaN()), Okay: true},
	}
}

// End notes when the run ended, and the error that ended it, if any.
func (r *Report) End(err error) {
	r.EndTime = now()
	if err != nil {
		r.Errors = append(r.Errors, err.Error())
		r.AverageBusBandwidth.Okay = false
	}
}

func now() time.Time { return time.Now().UTC().Truncate(time.Second) }

// Add appends a row and brings the sums up to date.
func (r *Report) Add(row Result) {
	r.Results = append(r.Results, row)
	r.checked += row.Checked
	r.OutOfBounds.Count += row.OutOfPlace.Wrong() + row.InPlace.Wrong()
	r.OutOfBounds.Okay = r.OutOfBounds.Count == 0
	if both := row.OutOfPlace.BusBW + row.InPlace.BusBW; both == both { // not NaN
		r.busBW, r.bandwidths = r.busBW+both, r.bandwidths+2
	}
	r.AverageBusBandwidth.Bandwidth = r.busBW / r.bandwidths
}

// Checked is the number of elements compared in all rows that were added.
func (r *Report) Checked() int64 { return r.checked }

// LargestBusBW is the lowest bus bandwidth, over both placements, among the
// rows of the largest size of each collective, type and operator; NaN where that
// has no meaning, as for barriers alone.
func (r *Report) LargestBusBW() Bandwidth {
	type series struct{ collective, typ, op string }
	last := map[series]*Result{}
	for i, row := range r.Results {
		s := series{row.Collective, row.Type, row.Op}
		if have := last[s]; row.Size > 0 && (have == nil || row.Size > have.Size) {
			last[s] = &r.Results[i]
		}
	}
	low := Bandwidth(math.NaN())
	for _, row := range last {
		if bw := min(row.OutOfPlace.BusBW, row.InPlace.BusBW); !(bw >= low) {
			low = bw
		}
	}
	return low
}

// Require fails the report when the bus bandwidth at the largest size is below
// min GB/s.
func (r *Report) Require(min Bandwidth) bool {
	r.AverageBusBandwidth.Okay = r.LargestBusBW() >= min
	return r.AverageBusBandwidth.Okay
}
