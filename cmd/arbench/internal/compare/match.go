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

// String returns a short description of the row.
func (k Key) String() string {
	return fmt.Sprintf("%s %s %s %s", k.Collective, k.Type, k.Op, bench.FormatSize(k.Size))
}

func keyOf(r *bench.Result) Key {
	return Key{
		Collective: r.Collective,
		Ranks:      r.Ranks,
		Type:       r.Type,
		Op:         r.Op,
		Root:       r.Root,
		Mode:       r.Mode,
		Size:       r.Size,
	}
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

// rows returns the keys of all runs in the order of their first appearance, and the samples of each.
func (s ResultSet) rows() ([]Key, map[Key]series) {
	// Downsampling depends on the number of runs that have a row, so count them first.
	var keys []Key
	runs := map[Key]int{}
	for _, run := range s.Runs {
		for i := range run.Results {
			key := keyOf(&run.Results[i])
			if runs[key] == 0 {
				keys = append(keys, key)
			}
			runs[key]++
		}
	}

	samples := map[Key]series{}
	for _, run := range s.Runs {
		for i := range run.Results {
			row := &run.Results[i]
			key := keyOf(row)
			merged := samples[key]
			merged.outOfPlace = append(merged.outOfPlace, downsample(row.Repeats.OutOfPlace, runs[key])...)
			merged.inPlace = append(merged.inPlace, downsample(row.Repeats.InPlace, runs[key])...)
			samples[key] = merged
		}
	}
	return keys, samples
}

// targetSamples is the approximate number of samples per row after downsampling.
const targetSamples = 10

// downsample replaces groups of adjacent times from one of several runs with their medians. Times
// within a run are correlated and must not be weighted like independent runs. For example, each of 5
// runs with 10 times yields 2 samples. An incomplete last group is dropped.
func downsample(times []float64, runs int) []float64 {
	totalTimes := len(times) * runs
	totalSamples := max(targetSamples, runs) // at least one per run
	groupSize := max(1, totalTimes/totalSamples)

	var samples []float64
	for group := range slices.Chunk(times, groupSize) {
		if len(group) == groupSize {
			samples = append(samples, bench.Median(group))
		}
	}
	return samples
}

// checkComparable returns an error that describes the mismatch if new lacks a row of old.
func checkComparable(old, new ResultSet, oldKeys, newKeys []Key) error {
	// If possible, name the property that differs, which says more than one missing row.
	for _, property := range properties {
		oldValues := distinct(oldKeys, property.get)
		newValues := distinct(newKeys, property.get)
		for _, value := range oldValues {
			if !slices.Contains(newValues, value) {
				return fmt.Errorf("%s and %s differ in %s: %s vs. %s",
					old.Name, new.Name, property.name, strings.Join(oldValues, " "), strings.Join(newValues, " "))
			}
		}
	}

	for _, key := range oldKeys {
		if !slices.Contains(newKeys, key) {
			return fmt.Errorf("%s has no row for %v, but %s does", new.Name, key, old.Name)
		}
	}
	return nil
}

// distinct returns the distinct non-empty texts of items, in order of first appearance.
func distinct[T any](items []T, textOf func(T) string) []string {
	var texts []string
	for _, item := range items {
		if text := textOf(item); text != "" && !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	return texts
}
