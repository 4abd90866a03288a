package policy

import (
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

var gittins = Definition{
	Name:        "gittins",
	Description: "like tiresias, but orders each queue by Gittins index",
	Source:      tiresiasPaper,
	Options: append([]Option{
		{"history", "", "file of past job sizes in GPU seconds, one per line; by default, log-uniform from 2 minutes to 2 weeks"},
	}, tiresiasOptions...),
	New: func(s *Setup) sim.Scheduler {
		q := s.queues()
		samples, err := history(s.Text("history"))
		if err != nil {
			s.invalid("history", "a file of numbers: "+err.Error())
		}
		q.rank = gittinsIndex(samples, s.Emulate == "tiresias")
		return s.tiresias(q)
	},
}

// history returns the sorted job sizes in file, in GPU seconds. If file is empty, it returns 1000
// logarithmically spaced sizes.
func history(file string) (seconds []float64, err error) {
	if file == "" {
		for i := range 1000 {
			seconds = append(seconds, math.Round(120*math.Pow(14*24*3600/120, float64(i)/999)))
		}
		return seconds, nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Fields(string(text)) {
		x, err := strconv.ParseFloat(line, 64)
		if err != nil {
			if i == 0 {
				continue // skip the header
			}
			return nil, err
		}
		seconds = append(seconds, x)
	}
	slices.Sort(seconds)
	return seconds, nil
}

// gittinsIndex returns a function that maps attained service to the Gittins index: the probability
// of completing within the next service quantum, divided by the expected service. The index is
// tabulated at the sorted samples and rounded as in the Tiresias simulator. If truncate is set, the
// expected service is also rounded down, as that simulator does.
func gittinsIndex(samples []float64, truncate bool) func(service time.Duration) float64 {
	const quantum = 3250
	round := func(x float64, digits int) float64 {
		x, _ = strconv.ParseFloat(strconv.FormatFloat(x, 'f', digits, 64), 64)
		return x
	}
	longer := func(x float64) int { // index of the first sample greater than x
		i, _ := slices.BinarySearchFunc(samples, x, func(e, x float64) int {
			if e > x {
				return 1
			}
			return -1
		})
		return i
	}
	index := make([]float64, len(samples))
	for i, e := range samples {
		from, to, sum := longer(e-1), longer(e-1+quantum), 0.0
		if e-1+quantum > samples[len(samples)-1]-1 {
			to = len(samples) - 1
		}
		for _, x := range samples[from:max(from, to)] {
			sum += x
		}
		left := float64(len(samples) - from)
		probability, expected := round(float64(to-from)/left, 5), round((sum+quantum*float64(len(samples)-to))/left, 5)
		if truncate {
			expected = math.Floor(expected)
		}
		index[i] = round(probability*1e6/expected, 4)
	}
	return func(service time.Duration) float64 {
		i := longer(service.Truncate(time.Second).Seconds())
		if i == len(samples) {
			return 0
		}
		return index[i]
	}
}
