package compare

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
)

// Key is what two rows must have in common to be compared.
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

// properties are the parts of a Key, the most telling first.
var properties = []struct {
	name string
	of   func(Key) string
}{
	{"collective", func(k Key) string { return k.Collective }},
	{"number of ranks", func(k Key) string { return fmt.Sprint(k.Ranks) }},
	{"type", func(k Key) string { return k.Type }},
	{"operator", func(k Key) string { return k.Op }},
	{"root", func(k Key) string { return fmt.Sprint(k.Root) }},
	{"mode", func(k Key) string { return string(k.Mode) }},
	{"sizes", func(k Key) string { return bench.FormatSize(k.Size) }},
}

// series are the samples of one row, for each placement.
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

// targetSamples is about how many samples a side has of each row, however many runs it has.
const targetSamples = 10

// downsample makes fewer samples of the times of one run of several, each the median of
// neighbours: times of one run are more alike than those of two, and must not count as if
// they were as many runs.
func downsample(times []float64, runs int) (samples []float64) {
	each := max(1, len(times)*runs/max(targetSamples, runs))
	for part := range slices.Chunk(times, each) {
		if len(part) == each {
			samples = append(samples, bench.Median(part))
		}
	}
	return samples
}

// checkComparable refuses a new side that lacks what the old one has, and says what differs.
func checkComparable(old, new ResultSet, before, after []Key) error {
	for _, p := range properties {
		had, has := distinct(before, p.of), distinct(after, p.of)
		if slices.ContainsFunc(had, func(v string) bool { return !slices.Contains(has, v) }) {
			return fmt.Errorf("%s and %s differ in the %s: %s, and %s", old.Name, new.Name, p.name, strings.Join(had, " "), strings.Join(has, " "))
		}
	}
	for _, k := range before {
		if !slices.Contains(after, k) {
			return fmt.Errorf("%s has no %v, which %s has", new.Name, k, old.Name)
		}
	}
	return nil
}

// String names the row for people.
func (k Key) String() string {
	return fmt.Sprintf("%s %s %s of %s", k.Collective, k.Type, k.Op, bench.FormatSize(k.Size))
}

// distinct lists the values of a property among keys, each once.
func distinct(keys []Key, of func(Key) string) (values []string) {
	for _, k := range keys {
		if v := of(k); !slices.Contains(values, v) {
			values = append(values, v)
		}
	}
	return values
}
