package workload

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

func runGroup(t *testing.T, ranks int, f func(*allreduce.Group)) {
	store, network := rendezvous.NewMemory(), inproc.NewNetwork(inproc.Config{})
	defer store.Close()
	var wg sync.WaitGroup
	for rank := range ranks {
		wg.Go(func() {
			client := store.Client()
			defer client.Close()
			g, err := allreduce.Join(t.Context(),
				allreduce.Config{Rank: rank, WorldSize: ranks, Store: client, Drivers: []transport.Driver{network}})
			if assert.NoError(t, err) {
				defer g.Close()
				f(g)
			}
		})
	}
	wg.Wait()
}

func TestServe(t *testing.T) {
	var requests []string
	for _, operation := range Operations() {
		if (Case{Operation: operation}).Sized() {
			requests = append(requests, operation+" 15004")
		}
	}
	requests = append(requests, "barrier 0")
	for memory, o := range map[bench.MemoryKind]Options{
		bench.Unregistered: {Type: "float32", Iterations: 1, Mode: bench.Latency},
		bench.Registered:   {Type: "bfloat16", Iterations: 1, Mode: bench.Latency, Rewrite: true},
		bench.HugePages:    {Type: "float32", Iterations: 2, Mode: bench.Throughput},
	} {
		runGroup(t, 3, func(g *allreduce.Group) {
			var out strings.Builder
			control := struct {
				io.Reader
				io.Writer
			}{strings.NewReader(strings.Join(requests, "\n")), &out}
			assert.NoError(t, Serve(t.Context(), g, o, memory, nil, control))
			replies := slices.Collect(strings.Lines(out.String()))
			assert.Len(t, replies, len(requests))
			for i, line := range replies {
				r, err := ParseResult(line)
				assert.NoError(t, err)
				assert.Zero(t, r.Wrong, "%s, %s", memory, requests[i])
				assert.Equal(t, o.Iterations, r.Iterations)
			}
		})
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

func TestParseResultErrors(t *testing.T) {
	for _, line := range []string{"", "9,1,2", "9,1,x,3,0,2,4", "9,1,0,3,0,2,4", "9,1,NaN,3,0,2,4", "9,1,2,3,0,2,4,5"} {
		_, err := ParseResult(line)
		assert.Error(t, err, line)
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
