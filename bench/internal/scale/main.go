//go:build linux

// Command scale measures how startup cost grows with the world size. Each rank joins the job and
// runs a one-element AllReduce. Rank 0 then prints METRIC,RANKS,VALUE lines with the time until the
// last rank was ready and the median resource usage per rank.
//
//	ringo run -np 64 -- scale >>ranks.csv
//
// With -plot it plots such lines, which TestCostModel and the placement tests also produce:
//
//	scale -plot model.svg -y seconds <model.csv
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/reduce"
)

func main() {
	imagePath := flag.String("plot", "", "plot CSV from standard input to this image file")
	xLabel := flag.String("x", "ranks", "x-axis label")
	yLabel := flag.String("y", "", "y-axis label")
	flag.Parse()

	var err error
	if *imagePath != "" {
		err = draw(os.Stdin, *imagePath, *xLabel, *yLabel)
	} else {
		err = measure(context.Background())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

// measure runs one rank.
func measure(ctx context.Context) (err error) {
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()

	one := []float32{1}
	if err := allreduce.AllReduce(ctx, g, one, reduce.Sum); err != nil {
		return err
	}

	own, err := currentUsage()
	if err != nil {
		return err
	}
	all := make([]usage, g.Size())
	if err := allreduce.AllGather(ctx, g, all, []usage{own}); err != nil {
		return err
	}
	if g.Rank() == 0 {
		printMetrics(all)
	}
	return nil
}

// printMetrics prints the summary of all ranks' usage.
func printMetrics(all []usage) {
	var started, ready, cpu, memory, descriptors []float64
	for _, u := range all {
		started = append(started, u.started)
		ready = append(ready, u.ready)
		cpu = append(cpu, u.cpu)
		memory = append(memory, u.memory)
		descriptors = append(descriptors, u.descriptors)
	}

	emit := func(metric string, value float64) { fmt.Printf("%s,%d,%.4g\n", metric, len(all), value) }
	emit("job startup time (s)", slices.Max(ready)-slices.Min(started))
	emit("CPU time per rank (s)", quantile.Of(cpu, 0.5))
	emit("memory per rank (MiB)", quantile.Of(memory, 0.5))
	emit("file descriptors per rank", quantile.Of(descriptors, 0.5))
}

var startTime = time.Now()

// usage is what a rank has consumed by the time it is ready.
type usage struct {
	started, ready float64 // Unix time in seconds
	cpu            float64 // seconds
	memory         float64 // anonymous RSS in MiB
	descriptors    float64 // open file descriptors
}

func currentUsage() (usage, error) {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		return usage{}, err
	}
	memory, err := anonymousRSS()
	if err != nil {
		return usage{}, err
	}
	descriptors, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return usage{}, err
	}

	return usage{
		started:     seconds(startTime.UnixNano()),
		ready:       seconds(time.Now().UnixNano()),
		cpu:         seconds(used.Utime.Nano() + used.Stime.Nano()),
		memory:      memory,
		descriptors: float64(len(descriptors) - 1), // excludes the descriptor of ReadDir
	}, nil
}

func seconds(ns int64) float64 { return float64(ns) / 1e9 }

// anonymousRSS returns the resident anonymous memory of this process in MiB.
func anonymousRSS() (float64, error) {
	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0, err
	}
	var kib float64
	_, after, _ := strings.Cut(string(text), "RssAnon:")
	_, err = fmt.Sscan(after, &kib)
	return kib / 1024, err
}
