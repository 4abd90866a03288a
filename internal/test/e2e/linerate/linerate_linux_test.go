package linerate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
)

var calls = flag.Int("calls", 0, "measure the share of the line rate as the median of this many calls")

var mebibytes = flag.Int("mib", 8, "message size in MiB")

var size int // in bytes; set by TestMain

const lineRate = 1e9 / 8 // bytes per second

type layout struct {
	name   string
	hostOf []int // by rank
	racks  int
}

var layouts = []layout{
	{"4x1", []int{0, 1, 2, 3}, 1},
	{"2x2", []int{0, 0, 1, 1}, 1},
	{"4x2", []int{0, 0, 1, 1, 2, 2, 3, 3}, 1},
	{"2x4-round-robin", []int{0, 1, 0, 1, 0, 1, 0, 1}, 1},
	{"8x1-two-racks", []int{0, 1, 2, 3, 4, 5, 6, 7}, 2},
}

func (l layout) hosts() int { return slices.Max(l.hostOf) + 1 }

// minimum returns the lower bound on the bytes that the busiest host sends.
func (l layout) minimum(operation string) float64 {
	remote := float64(size) * (1 - 1/float64(l.hosts()))
	switch operation {
	case "broadcast":
		return float64(size)
	case "allreduce", "allreduce-bf16":
		return 2 * remote
	}
	return remote
}

// TestBytesSent reads the NIC counters, which include headers and acknowledgments.
func TestBytesSent(t *testing.T) {
	testenv.Long(t)
	for _, l := range layouts {
		t.Run(l.name, func(t *testing.T) {
			for _, r := range l.run(t, 1, "allreduce", "allreduce-bf16", "reducescatter", "allgather", "broadcast") {
				ratio, limit := r.sent/l.minimum(r.operation), 1.1
				if r.operation == "allreduce-bf16" {
					limit = 1.55
				}
				t.Logf("%-15s %-21s %.3f times the minimum", r.operation, r.algorithm, ratio)
				assert.True(t, ratio >= 1 && ratio <= limit, "%s: want 1 to %v", r.operation, limit)
			}
		})
	}
}

// TestLineRate prints measurements and has no threshold.
func TestLineRate(t *testing.T) {
	if *calls == 0 {
		t.Skip("needs an idle machine; run make linerate")
	}
	require.NoError(t, testhosts.CheckSupport())
	for _, l := range layouts {
		t.Run(l.name, func(t *testing.T) {
			r := l.run(t, *calls, "allreduce")[0]
			fmt.Printf("%-16s %-21s %6.1f ms %5.1f%% of line rate\n",
				l.name, r.algorithm, 1000*r.seconds, 100*l.minimum(r.operation)/lineRate/r.seconds)
		})
	}
}

type result struct {
	operation, algorithm string
	seconds, sent        float64 // per call, on the slowest rank and the busiest host
}

// run measures the operations on 1 Gbit/s NICs and uplinks.
func (l layout) run(t *testing.T, calls int, operations ...string) (results []result) {
	n := testhosts.New(t, l.hosts())
	require.NoError(t, n.Racks(l.racks, "1gbit", "1gbit"))
	self, err := os.Executable()
	require.NoError(t, err)
	var ranks []*testhosts.Process
	for rank, host := range l.hostOf {
		cmd := exec.Command(self, append([]string{fmt.Sprint("-calls=", calls), fmt.Sprint("-mib=", *mebibytes)}, operations...)...)
		cmd.Env = append(cmd.Environ(), fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", len(l.hostOf)),
			"RINGO_STORE=tcp://"+n.Hosts[0].Addresses[0]+":7000", "RINGO_JOB=linerate", "RINGO_TOKEN=linerate-token-for-tests", "RINGO_LOG=error",
			fmt.Sprintf("RINGO_PLACE=rack=rack%d/node=%s", host*l.racks/l.hosts(), n.Hosts[host].Name))
		p, err := n.Hosts[host].Launch(fmt.Sprint("rank ", rank), cmd)
		require.NoError(t, err)
		ranks = append(ranks, p)
	}
	var lines []string // the same on all ranks
	for _, p := range ranks {
		status, err := p.Wait(t.Context())
		require.NoError(t, err)
		lines, _ = p.Lines()
		require.Zero(t, status, "%s: %s", p.Name, strings.Join(lines, "\n"))
	}
	for _, line := range lines {
		var r result
		if _, err := fmt.Sscan(line, &r.operation, &r.algorithm, &r.seconds, &r.sent); err == nil {
			results = append(results, r)
		}
	}
	require.Len(t, results, len(operations), "%q", lines)
	return results
}

func TestMain(m *testing.M) {
	flag.Parse()
	size = *mebibytes << 20
	if os.Getenv("RINGO_JOB") != "linerate" {
		os.Exit(m.Run())
	}
	if err := runRank(flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runRank measures the operations with the default configuration and ordinary slices.
func runRank(operations []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	defer g.Close()
	x, half, block := make([]float32, size/4), make([]reduce.BFloat16, size/2), make([]float32, size/4/g.Size())
	requests := map[string]allreduce.Request{
		"allreduce":      allreduce.AllReduceRequest(x, x, reduce.Sum),
		"allreduce-bf16": allreduce.AllReduceRequest(half, half, reduce.Sum),
		"reducescatter":  allreduce.ReduceScatterRequest(block, x, reduce.Sum),
		"allgather":      allreduce.AllGatherRequest(x, block),
		"broadcast":      allreduce.BroadcastRequest(x, x, 1),
	}
	for _, name := range operations {
		choice, err := g.Explain(requests[name])
		if err != nil {
			return err
		}
		seconds, sent, err := measure(ctx, g, requests[name])
		if err != nil {
			return err
		}
		fmt.Println(name, choice.Algorithm, seconds, sent)
	}
	return g.Barrier(ctx)
}

// measure returns the median time, and the fewest bytes because retransmissions add to them.
func measure(ctx context.Context, g *allreduce.Group, r allreduce.Request) (seconds, sent float64, err error) {
	times, bytes := make([]float64, 1+*calls), make([]float64, 1+*calls) // the first call is a warm-up
	for i := range times {
		before, beforeErr := bytesSent()
		barrierErr := g.Barrier(ctx)
		start := time.Now()
		err := g.Do(ctx, r)
		times[i] = time.Since(start).Seconds()
		err = errors.Join(beforeErr, barrierErr, err, g.Barrier(ctx))
		after, afterErr := bytesSent()
		if err := errors.Join(err, afterErr); err != nil {
			return 0, 0, err
		}
		bytes[i] = after - before
	}
	err = errors.Join(allreduce.AllReduce(ctx, g, times, reduce.Max), allreduce.AllReduce(ctx, g, bytes, reduce.Max))
	slices.Sort(times[1:])
	return times[1+*calls/2], slices.Min(bytes), err
}

// bytesSent returns the transmit counter of this host's NIC.
func bytesSent() (float64, error) {
	text, err := os.ReadFile("/proc/self/net/dev")
	if err != nil {
		return 0, err
	}
	_, counters, ok := strings.Cut(string(text), testhosts.Ethernet.Name+":")
	if !ok {
		return 0, fmt.Errorf("no counters for %s", testhosts.Ethernet.Name)
	}
	return strconv.ParseFloat(strings.Fields(counters)[8], 64)
}
