// Package workload implements the control protocol between "arbench vs" and the ranks that it
// measures, and Ringo's side of it, which answers each request with a [bench.Meter].
// bench/peers/README.md specifies the protocol, and bench/peers/protocol.h implements it for other
// libraries.
package workload

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/reduce"
)

// Operations returns the names of the operations that the other libraries' programs implement, in the
// order of bench/peers/protocol.h. Each is a [bench.Operation].
func Operations() []string {
	return []string{"allreduce", "reduce", "broadcast", "allgather", "allgatherv", "reducescatter", "reducescatterv",
		"alltoall", "alltoallv", "gather", "gatherv", "scatter", "scatterv", "scan", "barrier", "pingpong", "stream",
		"startwait", "inflight", "varying", "userop", "prescaled", "training"}
}

// Case is one operation at one size.
type Case struct {
	Operation string `json:"operation"`
	Bytes     int    `json:"size"` // 0 if the operation takes no size
}

// Sized reports whether the operation takes a size.
func (c Case) Sized() bool { return bench.Operation(c.Operation).Sized() }

// Partitioned reports whether the operation divides its array into one block per rank.
func (c Case) Partitioned() bool { return bench.Operation(c.Operation).Collective().HasBlocks() }

func (c Case) String() string {
	if !c.Sized() {
		return c.Operation
	}
	return c.Operation + ":" + bench.FormatSize(c.Bytes)
}

// Options holds the parameters that all libraries share.
type Options struct {
	Type               string        // "float32" or "bfloat16"
	Iterations, WarmUp int           // upper limits per case
	Budget             time.Duration // for the timed iterations of a case
	Mode               bench.Mode
	Rewrite            bool // rewrite the input before each iteration and read the result after it
}

// Result is the measurement of a case. Times are microseconds per iteration.
type Result struct {
	Iterations       int
	Min, Median, P99 float64
	Wrong            int // incorrect elements on all ranks
	Mean, CPU        float64
}

// ResultColumns names the fields of [Result.String].
const ResultColumns = "iters,min_us,median_us,p99_us,wrong,mean_us,cpu_us"

// String formats r as a reply of the control protocol.
func (r Result) String() string {
	return fmt.Sprintf("%d,%.3f,%.3f,%.3f,%d,%.3f,%.3f", r.Iterations, r.Min, r.Median, r.P99, r.Wrong, r.Mean, r.CPU)
}

// ParseResult parses a reply of the control protocol.
func ParseResult(line string) (Result, error) {
	var r Result
	_, err := fmt.Sscanf(line, "%d,%f,%f,%f,%d,%f,%f\n", &r.Iterations, &r.Min, &r.Median, &r.P99, &r.Wrong, &r.Mean, &r.CPU)
	positive := r.Median > 0 && r.Mean > 0 // false for NaN
	if err != nil || !positive {
		return Result{}, fmt.Errorf("invalid reply %.60q: want %s with positive times", line, ResultColumns)
	}
	return r, nil
}

// Serve answers the requests on control as one rank of g, until control reaches EOF. The buffers
// are on device unless it is nil.
func Serve(
	ctx context.Context, g *allreduce.Group, o Options, memory bench.MemoryKind, device reduce.Device, control io.ReadWriter,
) error {
	typ, err := reduce.ParseType(o.Type)
	if err != nil {
		return err
	}
	config := bench.MeterConfig{
		Type:       typ,
		Iterations: o.Iterations,
		WarmUp:     o.WarmUp,
		Budget:     o.Budget,
		Mode:       o.Mode,
		Rewrite:    o.Rewrite,
		Memory:     memory,
		Device:     device,
	}
	meter, err := bench.NewMeter(bench.FromGroup(g), config, slog.Default())
	if err != nil {
		return err
	}

	err = answerRequests(ctx, meter, control)
	return errors.Join(err, meter.Close())
}

func answerRequests(ctx context.Context, meter *bench.Meter, control io.ReadWriter) error {
	requests := bufio.NewScanner(control)
	for requests.Scan() {
		var c Case
		if _, err := fmt.Sscan(requests.Text(), &c.Operation, &c.Bytes); err != nil {
			return fmt.Errorf("invalid request %q: %w", requests.Text(), err)
		}

		sample, err := meter.Measure(ctx, bench.Operation(c.Operation), c.Bytes)
		if err != nil {
			return fmt.Errorf("%v: %w", c, err)
		}

		reply := Result{
			Iterations: sample.Iterations,
			Min:        sample.Min,
			Median:     sample.P50,
			P99:        sample.P99,
			Wrong:      int(sample.Wrong),
			Mean:       sample.Mean,
			CPU:        sample.CPU,
		}
		if _, err := fmt.Fprintln(control, reply); err != nil {
			return err
		}
	}
	return requests.Err()
}
