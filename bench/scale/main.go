//go:build linux

// Command scale shows how a job's costs grow with its ranks. Started as a rank, it joins the job and adds up
// one number with the others; rank 0 then prints lines of "WHAT,RANKS,VALUE": the time until the last rank was
// ready, and what the median of them has used.
//
//	arbench exec -np 64 -- scale >>ranks.csv
//
// It draws such lines, and those that TestLaw and the tests of placement write:
//
//	scale -plot law.svg -y seconds <law.csv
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
	imagePath := flag.String("plot", "", "the picture to draw of the lines that come in")
	xLabel := flag.String("x", "ranks", "what the picture says of the numbers")
	yLabel := flag.String("y", "", "what the picture says of the values")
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

// measure is a rank.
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
	emit("start of the job (s)", slices.Max(columns[1])-slices.Min(columns[0]))
	for i, metric := range []string{"processor time of a rank (s)", "memory of a rank (MiB)", "descriptors of a rank"} {
		c := columns[2+i]
		slices.Sort(c)
		emit(metric, c[len(c)/2])
	}
	return nil
}

// startTime is when this process did.
var startTime = time.Now()

// usage is when this process began and what the time is, in seconds, the processor time that it has used, its memory
// and its descriptors.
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
	return []float64{seconds(startTime.UnixNano()), seconds(time.Now().UnixNano()), seconds(used.Utime.Nano() + used.Stime.Nano()),
		memory, float64(len(descriptors) - 1)}, err // one of them reads the directory
}

func seconds(ns int64) float64 { return float64(ns) / 1e9 }

// anonymousRSS is what this process shares with no file, in MiB.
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
