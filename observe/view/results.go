package view

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/report/busbw"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
	"github.com/ringo-ccl/ringo/internal/report/plural"
)

// results is what the page shows of a file from arbench or "arbench vs".
type results struct {
	Series []*series `json:"series"`
	// Errors lists what went wrong in the run. Notes lists what else a reader of the figures must know.
	Errors []string `json:"errors,omitempty"`
	Notes  []string `json:"notes,omitempty"`
}

// A series is one line of a chart. Its points have different sizes.
type series struct {
	seriesKey
	Points []measurement `json:"points"`
}

type seriesKey struct {
	Collective string `json:"collective"`
	Label      string `json:"label"`
	Buffers    string `json:"buffers,omitempty"` // "out-of-place" or "in-place", if the file has both
}

// A measurement is the result for one size, with the keys of arbench's file. The bandwidths are in GB/s. They do not
// follow from the size and the time, because an iteration may consist of several calls or uneven blocks.
type measurement struct {
	Size  int      `json:"size"`
	Time  float64  `json:"time"`   // microseconds
	AlgBW *float64 `json:"alg_bw"` // nil if it is not defined
	BusBW *float64 `json:"bus_bw"` // likewise
	Wrong *int64   `json:"nwrong"` // nil if the file has no count

	// Separate marks the in-place measurement of an operation that cannot run in place.
	Separate bool `json:"separate_buffers,omitempty"`
}

func (r *results) hasSize(size int) bool {
	return slices.ContainsFunc(r.Series, func(s *series) bool {
		return slices.ContainsFunc(s.Points, func(p measurement) bool { return p.Size == size })
	})
}

// A sample is a measurement before it has been assigned to a series.
type sample struct {
	seriesKey
	measurement
}

// newSeries groups samples by their keys. A size can occur again, if arbench has rounded another one to it. It then
// goes to a further series.
func newSeries(samples []sample) []*series {
	type slot struct {
		seriesKey
		size int
	}
	seen := map[slot]int{}

	all := []*series{} // the page expects an array, not null
	byKey := map[seriesKey]*series{}
	for _, s := range samples {
		key := s.seriesKey
		at := slot{key, s.Size}
		seen[at]++
		if seen[at] > 1 {
			key.Label += fmt.Sprint(", measurement ", seen[at])
		}

		if byKey[key] == nil {
			byKey[key] = &series{seriesKey: key}
			all = append(all, byKey[key])
		}
		byKey[key].Points = append(byKey[key].Points, s.measurement)
	}
	return all
}

// benchmarkFile has the fields that the viewer needs from arbench. It does not use bench.Report, so that a
// program that calls [Attach] does not link the benchmark.
type benchmarkFile struct {
	SchemaVersion int `json:"schema_version"`
	Config        struct{ Algorithm, Mode, Precision string }
	Args          []string
	Results       []benchmarkRow
	Cycles        int
	EarlierCycles [][]benchmarkRow `json:"earlier_cycles"`
	Errors        []string
	OutOfBounds   struct{ Count int }  `json:"out_of_bounds"`
	Average       struct{ Okay *bool } `json:"average_bus_bandwidth"`
	Counters      []json.RawMessage    `json:"network_counters"`
}

type benchmarkRow struct {
	Collective, Transport, Type, Redop string
	Ranks, Size                        int
	OutOfPlace                         *measurement `json:"out_of_place"`
	InPlace                            *measurement `json:"in_place"`
}

// label names the conditions under which row was measured.
func (f *benchmarkFile) label(row *benchmarkRow) string {
	label := fmt.Sprintf("%s, %s, %s", f.Config.Algorithm, plural.Count(row.Ranks, "rank"), row.Transport)
	if row.Type != "none" {
		label += ", " + row.Type
	}
	if row.Redop != "none" {
		label += " " + row.Redop
		if f.Config.Precision != "" {
			label += ", " + f.Config.Precision
		}
	}
	if f.Config.Mode == "latency" {
		label += ", latency mode"
	}
	return label
}

// samples returns both halves of each row of each cycle.
func (f *benchmarkFile) samples() []sample {
	var samples []sample
	firstCycle := f.Cycles - len(f.EarlierCycles)
	for i, rows := range append(f.EarlierCycles, f.Results) {
		for _, row := range rows {
			label := f.label(&row)
			if f.Cycles > 1 {
				label += fmt.Sprint(", cycle ", firstCycle+i)
			}

			add := func(buffers string, m *measurement) {
				if m != nil {
					m.Size = row.Size
					samples = append(samples, sample{seriesKey{row.Collective, label, buffers}, *m})
				}
			}
			add("out-of-place", row.OutOfPlace)
			add("in-place", row.InPlace)
		}
	}
	return samples
}

// withoutInPlace returns the operations that have no in-place variant.
func (f *benchmarkFile) withoutInPlace() []string {
	var names []string
	for _, row := range f.Results {
		if row.InPlace != nil && row.InPlace.Separate && !slices.Contains(names, row.Collective) {
			names = append(names, row.Collective)
		}
	}
	return names
}

// cyclesFlag matches the spellings of arbench -N. It is the only sign of cycles in a file that counts none, either
// because the run ended during its first cycle, or because an older arbench kept only the last.
var cyclesFlag = regexp.MustCompile(`^(-N|--?run[-_]cycles)`)

func (f *benchmarkFile) results() *results {
	r := &results{Series: newSeries(f.samples()), Errors: f.Errors}
	if f.OutOfBounds.Count > 0 {
		r.Errors = append(r.Errors, "validation found "+plural.Count(f.OutOfBounds.Count, "wrong element"))
	}
	if failed := f.Average.Okay != nil && !*f.Average.Okay; failed && len(f.Errors) == 0 {
		r.Errors = append(r.Errors, "the bus bandwidth was below --min-busbw")
	}

	if kept := len(f.EarlierCycles) + 1; f.Cycles > kept {
		r.Notes = append(r.Notes, fmt.Sprintf("The file has only the last %d of %d cycles.", kept, f.Cycles))
	}
	if f.Cycles == 0 && slices.ContainsFunc(f.Args, cyclesFlag.MatchString) {
		r.Notes = append(r.Notes, "The file has only one cycle of -N, which may be unfinished.")
	}
	if names := f.withoutInPlace(); len(names) > 0 {
		r.Notes = append(r.Notes, "There is no in-place variant of "+strings.Join(names, ", ")+
			", so the in-place figures also come from separate buffers.")
	}
	if len(f.Counters) > 0 {
		r.Notes = append(r.Notes, "The network's error counters increased during the run; see network_counters in the file.")
	}
	return r
}

// versusFile has the fields that the viewer needs from "arbench vs".
type versusFile struct {
	Version int
	Tables  []struct {
		Transport, Memory string
		Data, Distance    string // may be empty
		Ranks             int
		Cells             []struct {
			Operation string
			Size      int
			Time      float64 `json:"ringo_us"`
			Ratios    []struct {
				Peer string
				Time float64 `json:"peer_us"`
			}
		}
	}
	Missing, Failed []string
	NoVerdict       string `json:"no_verdict"`
}

func (f *versusFile) results() *results {
	var samples []sample
	for _, t := range f.Tables {
		job := fmt.Sprintf(", %d ranks, %s, %s", t.Ranks, t.Transport, t.Memory)
		for _, condition := range []string{t.Data, t.Distance} {
			if condition != "" {
				job += ", " + condition
			}
		}

		for _, c := range t.Cells {
			add := func(library string, micros float64) {
				if micros > 0 { // otherwise the library has failed
					key := seriesKey{Collective: c.Operation, Label: library + job}
					samples = append(samples, sample{key, versusMeasurement(c.Operation, t.Ranks, c.Size, micros)})
				}
			}
			add("Ringo", c.Time)
			for _, ratio := range c.Ratios {
				add(ratio.Peer, ratio.Time)
			}
		}
	}

	r := &results{Series: newSeries(samples), Errors: f.Failed}
	r.Notes = []string{"This page omits the ratios and verdicts of arbench vs. That command measures only times, so " +
		"bandwidths appear only for plain collectives, where they follow from the size."}
	if len(f.Missing) > 0 {
		r.Notes = append(r.Notes, "Not installed: "+strings.Join(f.Missing, ", "))
	}
	if f.NoVerdict != "" {
		r.Notes = append(r.Notes, "No verdict: "+f.NoVerdict)
	}
	return r
}

// versusMeasurement returns the measurement for a time from "arbench vs". It has bandwidths only if the operation is a
// single call of a collective.
func versusMeasurement(operation string, ranks, size int, micros float64) measurement {
	const minMicros = 1e-6 // keeps the bandwidths finite, as JSON requires
	p := measurement{Size: size, Time: micros}
	c, err := schedule.ParseCollective(operation)
	if err != nil || ranks < 2 || micros < minMicros {
		return p
	}

	algBW := float64(size) / micros / 1e3
	p.AlgBW = &algBW
	p.BusBW = new(algBW * busbw.Factor(c, ranks))
	return p
}

// parseResults reads a file from arbench or "arbench vs". The result has a series or an error.
func parseResults(data []byte) (*results, error) {
	var file struct {
		benchmarkFile
		versusFile
	}
	decodeErr := json.Unmarshal(data, &file)

	// Only arbench writes schema_version. A newer file may fail to decode, so its version is the better error.
	convert := file.benchmarkFile.results
	versionErr := fileversion.Check("the file", file.SchemaVersion, fileversion.Result)
	if file.SchemaVersion == 0 {
		convert = file.versusFile.results
		versionErr = fileversion.Check("the file", file.Version, fileversion.Versus)
	}
	if err := cmp.Or(versionErr, input.WithoutGoTypes(decodeErr)); err != nil {
		return nil, err
	}

	r := convert()
	if len(r.Series) == 0 && len(r.Errors) == 0 {
		return nil, errors.New("no measurements; want the output of arbench -J")
	}
	return r, nil
}
