package goodput

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
)

// application holds the measurements of one model. Batch sizes are in samples: "batch" is the
// global batch size, and "local" is the size of one GPU's micro-batch.
type application struct {
	runs        []run // sorted by batch size
	steps       *steps
	epochs      int  // epochs per job, independent of batch size
	singleGPU   bool // the model is limited to one GPU
	gpusPerNode int  // GPU count of the cluster's largest node
	// minLocal and maxLocal bound the local batch size.
	minLocal, maxLocal int

	optionCache map[size][]batchOption // results of options
	stepCache   map[int][]float64      // results of packedStepTime, by batch size and GPUs-1
}

// run is a recorded training run with a fixed batch size.
type run struct {
	batch  int
	epochs []epoch
}

// epoch holds the statistics at the end of an epoch. steps is the cumulative step count, and
// progress is the equivalent count at the smallest batch size.
type epoch struct {
	progress, steps float64
	noise
}

// noise holds the squared norm and the variance of the gradient.
type noise struct{ square, variance float64 }

// gain returns the progress per step when the batch size is scale times the smallest one. A larger
// batch divides the variance by scale. If the variance dominates, the gain approaches scale. If the
// gradient is accurate anyway, the additional samples are wasted and the gain approaches 1.
func (n noise) gain(scale float64) float64 {
	return (n.variance + n.square) / (n.variance/scale + n.square)
}

// modelOverrides holds limits that are hard-coded in the Pollux simulator.
var modelOverrides = map[string]struct {
	maxLocal  int
	singleGPU bool
}{
	"yolov3": {maxLocal: 8},
	"ncf":    {singleGPU: true},
}

// readApplication reads the directory of one model; see [Read].
func readApplication(model string, files fs.FS, gpusPerNode int) (*application, error) {
	runs, err := readRuns(files)
	if err != nil {
		return nil, err
	}
	steps, err := readSteps(files)
	if err != nil {
		return nil, err
	}

	overrides := modelOverrides[model]
	a := &application{
		runs:        runs,
		steps:       steps,
		epochs:      len(runs[0].epochs),
		singleGPU:   overrides.singleGPU,
		gpusPerNode: gpusPerNode,
		optionCache: map[size][]batchOption{},
		stepCache:   map[int][]float64{},
	}
	for _, r := range runs {
		a.epochs = min(a.epochs, len(r.epochs)) // every run must cover every epoch
	}
	a.minLocal, a.maxLocal = steps.localBatches()
	if overrides.maxLocal > 0 {
		a.maxLocal = overrides.maxLocal
	}
	return a, nil
}

// readRuns returns a model's runs, sorted by batch size. There is at least one, and each has at
// least one epoch.
func readRuns(files fs.FS) ([]run, error) {
	names, err := fs.Glob(files, "validation-*.csv")
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		return nil, errors.New("want at least one validation-BATCH.csv file")
	}

	var runs []run
	for _, name := range names {
		r, err := readRun(files, name)
		if err != nil {
			return nil, err
		}
		runs = append(runs, r)
	}
	slices.SortFunc(runs, func(a, b run) int { return a.batch - b.batch })
	return runs, nil
}

func readRun(files fs.FS, name string) (run, error) {
	var r run
	_, err := fmt.Sscanf(name, "validation-%d.csv", &r.batch)
	if err != nil || r.batch < 1 {
		return run{}, fmt.Errorf("%s: want a batch size in the file name, such as validation-128.csv", name)
	}

	rows, err := readCSV(files, name, "progress", "iteration", "grad_sqr", "grad_var")
	if err != nil {
		return run{}, err
	}
	for _, row := range rows {
		r.epochs = append(r.epochs, epoch{
			progress: row["progress"],
			steps:    row["iteration"],
			noise:    noise{square: row["grad_sqr"], variance: row["grad_var"]},
		})
	}
	return r, nil
}

// csvRow holds the numbers in a row of a CSV file by column name.
type csvRow map[string]float64

// readCSV returns the named numeric columns of a CSV file with a header and at least one more row.
func readCSV(files fs.FS, name string, columns ...string) ([]csvRow, error) {
	f, err := files.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	content, err := text.Read(f, input.Description)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	records, err := csv.NewReader(bytes.NewReader(content)).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if len(records) < 2 {
		return nil, fmt.Errorf("%s has no data rows", name)
	}

	header := records[0]
	var rows []csvRow
	for i, record := range records[1:] {
		line := i + 2 // the header is line 1
		row := csvRow{}
		for _, column := range columns {
			field := slices.Index(header, column)
			if field < 0 {
				return nil, fmt.Errorf("%s has no column %s", name, column)
			}
			row[column], err = strconv.ParseFloat(record[field], 64)
			if err != nil {
				return nil, fmt.Errorf("%s, line %d: %w", name, line, err)
			}
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// minBatch and maxBatch return the range of measured batch sizes.
func (a *application) minBatch() int { return a.runs[0].batch }
func (a *application) maxBatch() int { return a.runs[len(a.runs)-1].batch }

// minBatchOn returns the smallest batch size that gives each of so many GPUs a full micro-batch.
func (a *application) minBatchOn(gpus int) int {
	return max(a.minBatch(), a.minLocal*gpus)
}

// maxGPUsFor returns the number of GPUs to which a batch can give a full micro-batch.
func (a *application) maxGPUsFor(batch int) int {
	return batch / a.minLocal
}

// scale returns a batch size relative to the smallest one.
func (a *application) scale(batch int) float64 {
	return float64(batch) / float64(a.minBatch())
}

// interpolate returns an epoch's statistic, interpolated linearly between the nearest measured
// batch sizes and clamped outside their range.
func (a *application) interpolate(batch, epochIndex int, statistic func(e *epoch) float64) float64 {
	i, exact := slices.BinarySearchFunc(a.runs, batch, func(r run, batch int) int { return r.batch - batch })
	if exact || i == 0 || i == len(a.runs) {
		nearest := &a.runs[min(i, len(a.runs)-1)]
		return statistic(&nearest.epochs[epochIndex])
	}

	low, high := &a.runs[i-1], &a.runs[i]
	lowValue, highValue := statistic(&low.epochs[epochIndex]), statistic(&high.epochs[epochIndex])
	lowWeight, highWeight := float64(high.batch-batch), float64(batch-low.batch)
	return (highWeight*highValue + lowWeight*lowValue) / float64(high.batch-low.batch)
}

// noise returns the gradient statistics for a batch size and epoch.
func (a *application) noise(batch, epochIndex int) noise {
	return noise{
		square:   a.interpolate(batch, epochIndex, func(e *epoch) float64 { return e.square }),
		variance: a.interpolate(batch, epochIndex, func(e *epoch) float64 { return e.variance }),
	}
}

// progressAtEnd returns the progress at which an epoch ends: the least that any run needed.
func (a *application) progressAtEnd(epochIndex int) float64 {
	least := math.Inf(1)
	for _, r := range a.runs {
		least = min(least, r.epochs[epochIndex].progress)
	}
	return least
}

// stepsLeft returns the number of steps that follow an epoch, or 1 for the last epoch.
func (a *application) stepsLeft(batch, epochIndex int) float64 {
	last := a.epochs - 1
	if epochIndex >= last {
		return 1
	}

	steps := func(e *epoch) float64 { return e.steps }
	return a.interpolate(batch, last, steps) - a.interpolate(batch, epochIndex, steps)
}
