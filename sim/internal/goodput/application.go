package goodput

import (
	"encoding/csv"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"strconv"
)

// application is a model that somebody has trained with several batch sizes and in several places. Its numbers are samples: a batch is shared by
// the GPUs of a job, and a local batch is what each of them computes at a time.
type application struct {
	runs        []run // by batch size
	steps       *steps
	epochs      int  // that a job takes, whatever its batch size
	singleGPU   bool // each job has one GPU
	gpusPerNode int  // GPUs of the cluster's largest node
	// minLocal and maxLocal are the smallest and the largest local batch.
	minLocal, maxLocal int

	optionCache map[size][]batchOption // what options has found
	stepCache   map[int][]float64      // what packed has, by batch size and number of GPUs
}

// run is a training with one batch size.
type run struct {
	batch  int
	epochs []epoch
}

// epoch is what was known when it ended: progress counts the steps that the smallest batch size would have taken, and steps its own.
type epoch struct {
	progress, steps float64
	noise
}

// noise is the square and the variance of gradients.
type noise struct{ square, variance float64 }

// modelOverrides are what the authors' program says of applications beside their files.
var modelOverrides = map[string]struct {
	maxLocal  int
	singleGPU bool
}{"yolov3": {maxLocal: 8}, "ncf": {singleGPU: true}}

func readApplication(model string, files fs.FS, gpusPerNode int) (*application, error) {
	a := &application{singleGPU: modelOverrides[model].singleGPU, gpusPerNode: gpusPerNode, optionCache: map[size][]batchOption{}, stepCache: map[int][]float64{}}
	names, err := fs.Glob(files, "validation-*.csv")
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		r := run{}
		if _, err := fmt.Sscanf(name, "validation-%d.csv", &r.batch); err != nil || r.batch < 1 {
			return nil, fmt.Errorf("%s: want a batch size, as in validation-128.csv", name)
		}
		if err := readCSV(files, name, []string{"progress", "iteration", "grad_sqr", "grad_var"}, func(v []float64) {
			r.epochs = append(r.epochs, epoch{v[0], v[1], noise{v[2], v[3]}})
		}); err != nil {
			return nil, err
		}
		if len(a.runs) == 0 || len(r.epochs) < a.epochs {
			a.epochs = len(r.epochs)
		}
		a.runs = append(a.runs, r)
	}
	if a.epochs == 0 {
		return nil, errors.New("want files validation-BATCH.csv, each with an epoch or more")
	}
	slices.SortFunc(a.runs, func(a, b run) int { return a.batch - b.batch })
	if a.steps, err = readSteps(model, files); err != nil {
		return nil, err
	}
	a.minLocal, a.maxLocal = a.steps.localBatches()
	if most := modelOverrides[model].maxLocal; most > 0 {
		a.maxLocal = most
	}
	return a, nil
}

// readCSV reads columns of numbers from a CSV file with a header, and hands over those of each line.
func readCSV(files fs.FS, name string, columns []string, line func(values []float64)) error {
	f, err := files.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	rows, err := csv.NewReader(f).ReadAll()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if len(rows) < 2 {
		return fmt.Errorf("%s has no line below a header", name)
	}
	values := make([]float64, len(columns))
	for n, row := range rows[1:] {
		for i, column := range columns {
			at := slices.Index(rows[0], column)
			if at < 0 {
				return fmt.Errorf("%s has no column %s", name, column)
			}
			if values[i], err = strconv.ParseFloat(row[at], 64); err != nil {
				return fmt.Errorf("%s, line %d: %w", name, n+2, err)
			}
		}
		line(values)
	}
	return nil
}

// minBatch and largest are the batch sizes of trainings.
func (a *application) minBatch() int { return a.runs[0].batch }
func (a *application) maxBatch() int { return a.runs[len(a.runs)-1].batch }

// interpolate is linear between the trainings with the next smaller and the next larger batch size, in an epoch.
func (a *application) interpolate(batch, epoch int, value func(e *epoch) float64) float64 {
	i, exact := slices.BinarySearchFunc(a.runs, batch, func(r run, batch int) int { return r.batch - batch })
	if exact || i == 0 || i == len(a.runs) {
		return value(&a.runs[min(i, len(a.runs)-1)].epochs[epoch])
	}
	low, high := &a.runs[i-1], &a.runs[i]
	return (float64(batch-low.batch)*value(&high.epochs[epoch]) + float64(high.batch-batch)*value(&low.epochs[epoch])) / float64(high.batch-low.batch)
}

// noise is that of gradients in an epoch.
func (a *application) noise(batch, epochIndex int) noise {
	return noise{
		square:   a.interpolate(batch, epochIndex, func(e *epoch) float64 { return e.square }),
		variance: a.interpolate(batch, epochIndex, func(e *epoch) float64 { return e.variance }),
	}
}

// gain is how much progress a step makes with so many times the smallest batch size.
func (n noise) gain(scale float64) float64 {
	return (n.variance + n.square) / (n.variance/scale + n.square)
}

// progress is how much there is when so many epochs have ended.
func (a *application) progress(epochs int) float64 {
	if epochs == 0 {
		return 0
	}
	least := math.Inf(1)
	for _, r := range a.runs {
		least = min(least, r.epochs[epochs-1].progress)
	}
	return least
}

// stepsLeft is how many steps a job takes after an epoch; at least 1.
func (a *application) stepsLeft(batch, epochIndex int) float64 {
	last := a.epochs - 1
	if epochIndex >= last {
		return 1
	}
	steps := func(e *epoch) float64 { return e.steps }
	return a.interpolate(batch, last, steps) - a.interpolate(batch, epochIndex, steps)
}
