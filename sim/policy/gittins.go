package policy

import (
	"math"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/sim"
)

var gittins = Definition{
	Name:        "gittins",
	Description: "like tiresias, but orders each queue by Gittins index",
	Source:      tiresiasPaper,
	Options: append([]Option{
		{"history", "", "file of past job sizes in GPU seconds, one per line; by default, log-uniform from 2 minutes to 2 weeks"},
	}, tiresiasOptions...),
	New: newGittins,
}

func newGittins(s *Setup) sim.Scheduler {
	q := s.feedbackQueue()

	var sizes jobSizes
	if file := s.Text("history"); file == "" {
		sizes = logUniformSizes()
	} else {
		var err error
		sizes, err = readSizes(file)
		if err != nil {
			s.invalid("history", "a file of numbers: "+err.Error())
		}
	}

	q.rank = sizes.gittinsRank(s.Emulate == "tiresias")
	return s.tiresias(q)
}

// jobSizes is a sample of the total service of jobs, in GPU seconds and in ascending order.
type jobSizes []float64

// logUniformSizes returns logarithmically spaced sizes from 2 minutes to 2 weeks.
func logUniformSizes() jobSizes {
	const (
		count    = 1000
		smallest = 2 * 60
		largest  = 14 * 24 * 3600
	)
	sizes := make(jobSizes, count)
	for i := range sizes {
		exponent := float64(i) / (count - 1)
		sizes[i] = math.Round(smallest * math.Pow(largest/smallest, exponent))
	}
	return sizes
}

// readSizes reads a file of numbers, which may start with a one-word header.
func readSizes(file string) (jobSizes, error) {
	content, err := text.ReadFile(file, input.Description)
	if err != nil {
		return nil, err
	}

	var sizes jobSizes
	for i, word := range strings.Fields(string(content)) {
		size, err := strconv.ParseFloat(word, 64)
		if isHeader := i == 0 && err != nil; isHeader {
			continue
		}
		if err != nil {
			return nil, err
		}
		sizes = append(sizes, size)
	}
	slices.Sort(sizes)
	return sizes, nil
}

// firstAbove returns the index of the first size greater than x, or len(s) if there is none.
func (s jobSizes) firstAbove(x float64) int {
	return sort.Search(len(s), func(i int) bool { return s[i] > x })
}

// gittinsRank returns a function that maps attained service to the Gittins index. The index is
// tabulated one second before each size, and a job gets the entry of the next size that it can
// still have. A job that has outlived all sizes gets 0. See gittinsIndex for truncate.
func (s jobSizes) gittinsRank(truncate bool) func(service time.Duration) float64 {
	table := make([]float64, len(s))
	for i, size := range s {
		table[i] = s.gittinsIndex(size-1, truncate)
	}

	return func(service time.Duration) float64 {
		i := s.firstAbove(service.Truncate(time.Second).Seconds())
		if i == len(s) {
			return 0
		}
		return table[i]
	}
}

// gittinsIndex returns the benefit per cost of giving one more quantum of service to a job that has
// attained the given service:
//
//	P(the job completes within the quantum) / E[service]
//
// Both are taken over the sizes above attained. A size that ends within the quantum costs its whole
// service, and any other costs the quantum. The result is scaled and rounded as in the Tiresias
// simulator. If truncate is set, the expected service is also rounded down, as that simulator does.
func (s jobSizes) gittinsIndex(attained float64, truncate bool) float64 {
	const (
		quantum = 3250 // GPU seconds
		scale   = 1e6
	)

	// The sizes s[lo:] are still possible, and s[lo:hi] complete within the quantum. The largest
	// size never counts as completing.
	lo, hi := s.firstAbove(attained), s.firstAbove(attained+quantum)
	if last := len(s) - 1; attained+quantum > s[last]-1 {
		hi = last
	}
	possible := float64(len(s) - lo)
	probability := roundDecimal(float64(hi-lo)/possible, 5)

	completingService := 0.0
	for i := lo; i < hi; i++ {
		completingService += s[i]
	}
	totalService := completingService + quantum*float64(len(s)-hi)
	expectedService := roundDecimal(totalService/possible, 5)
	if truncate {
		expectedService = math.Floor(expectedService)
	}

	return roundDecimal(probability*scale/expectedService, 4)
}

// roundDecimal rounds x to the given number of decimal places. Going through text avoids the error
// of multiplying by a power of ten.
func roundDecimal(x float64, places int) float64 {
	text := strconv.FormatFloat(x, 'f', places, 64)
	rounded, _ := strconv.ParseFloat(text, 64)
	return rounded
}
