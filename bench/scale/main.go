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
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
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
func measure(ctx context.Context) error {
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	defer g.Close()
	one := []float32{1}
	if err := allreduce.AllReduce(ctx, g, one, reduce.Sum); err != nil {
		return err
	}
	used, err := usage()
	if err != nil {
		return err
	}
	all := make([]float64, len(used)*g.Size())
	if err := allreduce.AllGather(ctx, g, all, used); err != nil || g.Rank() > 0 {
		return err
	}
	columns := make([][]float64, len(used))
	for i, x := range all {
		columns[i%len(used)] = append(columns[i%len(used)], x)
	}
	emit := func(metric string, value float64) { fmt.Printf("%s,%d,%.4g\n", metric, g.Size(), value) }
	emit("job startup time (s)", slices.Max(columns[1])-slices.Min(columns[0]))
	for i, metric := range []string{"CPU time per rank (s)", "memory per rank (MiB)", "file descriptors per rank"} {
		c := columns[2+i]
		slices.Sort(c)
		emit(metric, c[len(c)/2])
	}
	return nil
}

var startTime = time.Now()

// usage returns the process start time, the current time and the CPU time in seconds, the anonymous
// RSS in MiB, and the number of open file descriptors.
func usage() ([]float64, error) {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		return nil, err
	}
	memory, err := anonymousRSS()
	if err != nil {
		return nil, err
	}
	descriptors, err := os.ReadDir("/proc/self/fd")
	return []float64{seconds(startTime.UnixNano()), seconds(time.Now().UnixNano()),
		seconds(used.Utime.Nano() + used.Stime.Nano()),
		memory, float64(len(descriptors) - 1)}, err // exclude the descriptor of ReadDir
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
