package workload

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/bench"
)

// serve answers the requests on one rank of g and returns the replies.
func serve(ctx context.Context, g *allreduce.Group, o Options, memory bench.MemoryKind, requests []string) ([]string, error) {
	var replies strings.Builder
	control := struct {
		io.Reader
		io.Writer
	}{strings.NewReader(strings.Join(requests, "\n")), &replies}

	err := Serve(ctx, g, o, memory, nil, nil, nil, control)
	return slices.Collect(strings.Lines(replies.String())), err
}

// TestServe requests every operation but the training steps, which are too large. The size does not divide
// evenly among the three ranks.
func TestServe(t *testing.T) {
	var requests []string
	for _, operation := range Operations() {
		if (Case{Operation: operation}).Sized() {
			requests = append(requests, operation+" 15004 unchanged", operation+" 15004 rewritten")
		}
	}
	if testing.Short() {
		requests = requests[:2]
	}
	requests = append(requests, "barrier 0 unchanged")

	options := map[bench.MemoryKind]Options{
		bench.Unregistered: {Type: "float32", Iterations: 1, Mode: bench.Latency},
		bench.Registered:   {Type: "bfloat16", Iterations: 1, Mode: bench.Latency, Root: 2},
		bench.HugePages:    {Type: "float32", Iterations: 2, Mode: bench.Throughput},
	}
	for memory, o := range options {
		allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
			replies, err := serve(ctx, g, o, memory, requests)
			assert.Len(t, replies, len(requests))
			for i, line := range replies {
				r, err := ParseResult(line)
				assert.NoError(t, err)
				assert.Zero(t, r.Wrong, "%s, %s", memory, requests[i])
				assert.Equal(t, o.Iterations, r.Iterations)
			}
			return err
		}, allreducetest.InProcess(), allreducetest.Timeout(5*time.Minute))
	}
}

// TestOperationsMatchPeers compares the names with those in the C side of the protocol.
func TestOperationsMatchPeers(t *testing.T) {
	header, err := os.ReadFile("../../../../bench/peers/protocol.h")
	require.NoError(t, err)
	_, list, _ := strings.Cut(string(header), "operation_names[] = {")
	list, _, _ = strings.Cut(list, "NULL}")

	assert.Equal(t, regexp.MustCompile(`\w+`).FindAllString(list, -1), Operations())
}

func TestResultSurvivesFormatting(t *testing.T) {
	want := Result{Iterations: 1, Min: 2, Median: 3, P99: 4, Wrong: 5, Mean: 6, CPU: 7, Before: 8, After: 9, First: 10, SlowestWarmUp: 11}
	got, err := ParseResult(want.String())
	require.NoError(t, err)
	assert.Equal(t, want, got)
}

func TestParseResultErrors(t *testing.T) {
	invalid := map[string]string{
		"empty":           "",
		"too few fields":  "9,1,2,3,0,2,4,90,90",
		"too many fields": "9,1,2,3,0,2,4,90,90,5,5,5",
		"not a number":    "9,1,x,3,0,2,4,0,0,5,5",
		"zero median":     "9,1,0,3,0,2,4,0,0,5,5",
		"NaN median":      "9,1,NaN,3,0,2,4,0,0,5,5",
	}
	for name, line := range invalid {
		_, err := ParseResult(line)
		assert.Error(t, err, name)
	}
}

func FuzzParseHello(f *testing.F) {
	f.Add("secret 3 node1 0000:07:00.0 NCCL 2.30.7\n")
	f.Fuzz(func(t *testing.T, line string) {
		if h, ok := ParseHello(line); ok {
			again, _ := ParseHello(fmt.Sprintln(h.Token, h.Rank, h.Location.Host, h.Location.Memory, h.Version))
			assert.Equal(t, h, again)
		}
	})
}
