package compare

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
)

// Key identifies a row. Only rows with equal keys are compared.
type Key struct {
	Collective string     `json:"collective"`
	Ranks      int        `json:"ranks"`
	Type       string     `json:"type"`
	Op         string     `json:"redop"`
	Root       int        `json:"root"`
	Mode       bench.Mode `json:"mode"`
	Size       int        `json:"size"` // bytes
}

func keyOf(r *bench.Result) Key {
	return Key{Collective: r.Collective, Ranks: r.Ranks, Type: r.Type, Op: r.Op, Root: r.Root, Mode: r.Mode, Size: r.Size}
}

// properties lists the fields of a Key in the order in which mismatches are reported.
var properties = []struct {
	name string
	get  func(Key) string
}{
	{"collective", func(k Key) string { return k.Collective }},
	{"number of ranks", func(k Key) string { return fmt.Sprint(k.Ranks) }},
	{"type", func(k Key) string { return k.Type }},
	{"operator", func(k Key) string { return k.Op }},
	{"root", func(k Key) string { return fmt.Sprint(k.Root) }},
	{"mode", func(k Key) string { return string(k.Mode) }},
	{"sizes", func(k Key) string { return bench.FormatSize(k.Size) }},
}

// series holds the samples of one row.
type series struct{ outOfPlace, inPlace []float64 }

// rows collects the samples of all runs, and their keys in the order of the first run.
func (s ResultSet) rows() (keys []Key, samples map[Key]series) {
	samples = map[Key]series{}
	runs := map[Key]int{}
	for _, run := range s.Runs {
		for i := range run.Results {
			k := keyOf(&run.Results[i])
			if runs[k] == 0 {
				keys = append(keys, k)
			}
			runs[k]++
		}
	}
	for _, run := range s.Runs {
		for i := range run.Results {
			row := &run.Results[i]
			k := keyOf(row)
			x := samples[k]
			x.outOfPlace = append(x.outOfPlace, downsample(row.Repeats.OutOfPlace, runs[k])...)
			x.inPlace = append(x.inPlace, downsample(row.Repeats.InPlace, runs[k])...)
			samples[k] = x
		}
	}
	return keys, samples
}

// targetSamples is the approximate number of samples per row after downsampling.
const targetSamples = 10

// downsample replaces groups of adjacent times from one of several runs with their medians. Times
// within a run are correlated and must not be weighted like independent runs.
func downsample(times []float64, runs int) (samples []float64) {
	groupSize := max(1, len(times)*runs/max(targetSamples, runs))
	for part := range slices.Chunk(times, groupSize) {
		if len(part) == groupSize {
			samples = append(samples, bench.Median(part))
		}
	}
	return samples
}

// checkComparable returns an error that describes the mismatch if new lacks a row of old.
func checkComparable(old, new ResultSet, before, after []Key) error {
	for _, p := range properties {
		oldValues, newValues := distinct(before, p.get), distinct(after, p.get)
		if slices.ContainsFunc(oldValues, func(v string) bool { return !slices.Contains(newValues, v) }) {
			return fmt.Errorf("%s and %s differ in %s: %s vs. %s",
				old.Name, new.Name, p.name, strings.Join(oldValues, " "), strings.Join(newValues, " "))
		}
	}
	for _, k := range before {
		if !slices.Contains(after, k) {
			return fmt.Errorf("%s has no row for %v, but %s does", new.Name, k, old.Name)
		}
	}
	return nil
}

// String returns a short description of the row.
func (k Key) String() string {
	return fmt.Sprintf("%s %s %s %s", k.Collective, k.Type, k.Op, bench.FormatSize(k.Size))
}

// distinct returns the distinct values of a property among keys.
func distinct(keys []Key, get func(Key) string) (values []string) {
	for _, k := range keys {
		if v := get(k); !slices.Contains(values, v) {
			values = append(values, v)
		}
	}
	return values
}
