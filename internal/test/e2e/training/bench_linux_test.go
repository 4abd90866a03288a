package training

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
)

// workloads maps RINGO_JOB to the program of a rank. Each returns the ratio of interest in every round.
var workloads = map[string]func(*rank) []float64{
	"small-tensors": smallTensors,
	"free-cpu":      func(r *rank) []float64 { return overlap(r, idle) },
	"busy-cpu":      func(r *rank) []float64 { return overlap(r, spin) },
}

func TestMain(m *testing.M) {
	workload := workloads[os.Getenv("RINGO_JOB")]
	if workload == nil {
		m.Run()
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	job := must(ddp.Join(ctx, ddp.Config{}))
	defer job.Close()
	fmt.Println("result", summary(workload(&rank{ctx, job})))
}

// BenchmarkSmallTensors compares a step with 2,000 gradients of 2 KiB to an AllReduce of one ordinary slice.
func BenchmarkSmallTensors(b *testing.B) {
	for _, transport := range []string{"shm", "tcp"} {
		b.Run(transport, func(b *testing.B) {
			host := testhosts.New(b, 1).Hosts[0]
			launch(b, []*testhosts.Host{host, host}, "x-one-slice", "RINGO_JOB=small-tensors", "RINGO_TRANSPORT="+transport)
		})
	}
}

// BenchmarkOverlap measures how much communication the backward pass hides on a shaped link.
func BenchmarkOverlap(b *testing.B) {
	for _, rate := range []string{"1gbit", "250mbit"} {
		for _, setup := range []string{"free-cpu,GOMAXPROCS=2", "busy-cpu,GOMAXPROCS=2", "busy-cpu,GOMAXPROCS=1"} {
			b.Run(rate+"/"+setup, func(b *testing.B) {
				workload, procs, _ := strings.Cut(setup, ",")
				n := testhosts.New(b, 2)
				require.NoError(b, n.Racks(1, rate, rate))
				launch(b, n.Hosts, "%-hidden", "RINGO_JOB="+workload, procs)
			})
		}
	}
}

// launch runs one rank on each host and reports rank 0's result.
func launch(b *testing.B, hosts []*testhosts.Host, unit string, env ...string) {
	var ranks []*testhosts.Process
	for i, host := range hosts {
		cmd := exec.Command(must(os.Executable()))
		cmd.Env = append(append(cmd.Environ(), env...), fmt.Sprint("RINGO_RANK=", i), fmt.Sprint("RINGO_WORLD_SIZE=", len(hosts)),
			"RINGO_STORE=tcp://"+hosts[0].Addresses[0]+":7000", "RINGO_TOKEN=token-for-benchmarks", "RINGO_PLAINTEXT=true", "RINGO_LOG=error")
		ranks = append(ranks, must(host.Launch(fmt.Sprint("rank ", i), cmd)))
	}
	var lines []string
	for _, p := range slices.Backward(ranks) {
		status := must(p.Wait(b.Context()))
		lines, _ = p.Lines()
		require.Zero(b, status, "%s: %s", p.Name, strings.Join(lines, "\n"))
	}
	var result float64
	must(fmt.Sscanf(lines[len(lines)-1], "result %g", &result))
	b.Log(strings.Join(lines, "\n"))
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(result, unit)
}

type rank struct {
	ctx context.Context
	job *ddp.Job
}

// stepper returns a function that runs a whole step, in which it calls compute before each gradient.
func (r *rank) stepper(count, size int) func(compute func()) {
	reducer := must(ddp.NewReducer[float32](r.ctx, r.job, slices.Repeat([]int{size}, count)))
	gradients := make([][]float32, count)
	for i := range gradients {
		gradients[i] = slices.Repeat([]float32{1}, size)
	}
	return func(compute func()) {
		must(0, r.job.Next(r.ctx, ddp.Tensors(nil)))
		reducer.Begin(r.ctx, 1)
		for i, gradient := range gradients {
			compute()
			reducer.Ready(i, gradient)
		}
		must(reducer.Wait())
	}
}

// milliseconds returns the time per call of f on the slowest rank.
func (r *rank) milliseconds(calls int, f func()) float64 {
	must(r.job.Mean(r.ctx, 0, 1)) // a barrier
	start := time.Now()
	for range calls {
		f()
	}
	must(r.job.Mean(r.ctx, 0, 1))
	return 1000 * time.Since(start).Seconds() / float64(calls)
}

func smallTensors(r *rank) (ratios []float64) {
	const count, size, calls = 2000, 512, 20
	step, slice := r.stepper(count, size), make([]float32, count*size)
	reduceSlice := func(g *allreduce.Group) error {
		for range calls {
			must(0, allreduce.AllReduce(r.ctx, g, slice, reduce.Sum))
		}
		return nil
	}
	var packed, single []float64
	for i := range 31 {
		packed = append(packed, r.milliseconds(calls, func() { step(func() {}) }))
		single = append(single, r.milliseconds(1, func() { must(0, r.job.Do(r.ctx, reduceSlice)) })/calls)
		ratios = append(ratios, packed[i]/single[i])
	}
	fmt.Printf("ms: step %s, one slice %s\n", summary(packed), summary(single))
	return ratios
}

// overlap simulates eight layers with 1 MiB of gradients each, whose backward pass takes twice as long as
// the communication alone. compute runs one layer.
func overlap(r *rank, compute func(time.Duration)) (percentages []float64) {
	const layers = 8
	step := r.stepper(layers, 1<<18)
	communicate := func() { step(func() {}) }
	communicate()
	duration := time.Duration(1e6 * must(r.job.Mean(r.ctx, 2*r.milliseconds(5, communicate), layers)))
	layer := func() { compute(duration) }
	var network, cpu, backward, both []float64
	for i := range 9 {
		start := cpuTime(unix.CLOCK_PROCESS_CPUTIME_ID)
		network = append(network, r.milliseconds(1, communicate))
		cpu = append(cpu, 1000*(cpuTime(unix.CLOCK_PROCESS_CPUTIME_ID)-start).Seconds())
		backward = append(backward, layers*r.milliseconds(layers, layer))
		both = append(both, r.milliseconds(1, func() { step(layer) }))
		percentages = append(percentages, 100*(1-(both[i]-backward[i])/network[i]))
	}
	fmt.Printf("ms: communication %s with CPU time %s, backward %s, both %s\n",
		summary(network), summary(cpu), summary(backward), summary(both))
	return percentages
}

var sink uint64

// spin uses d of CPU time, so that time that communication takes from it does not count as hidden.
func spin(d time.Duration) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for end := cpuTime(unix.CLOCK_THREAD_CPUTIME_ID) + d; cpuTime(unix.CLOCK_THREAD_CPUTIME_ID) < end; {
		for range 20_000 {
			sink = sink*sink + 1
		}
	}
}

// idle stands for a computation that leaves a CPU free.
func idle(d time.Duration) { <-time.After(d) }

func cpuTime(clock int32) time.Duration {
	var t unix.Timespec
	must(0, unix.ClockGettime(clock, &t))
	return time.Duration(t.Nano())
}

// summary formats the median and the quartiles.
func summary(x []float64) string {
	x = slices.Sorted(slices.Values(x))
	return fmt.Sprintf("%.3g [%.3g, %.3g]", x[len(x)/2], x[len(x)/4], x[3*len(x)/4])
}

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}
