package inproc_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// suite returns the conformance suite's configuration for a new Network.
func suite(cfg inproc.Config) transporttest.Config {
	return transporttest.ForDriver(inproc.NewNetwork(cfg))
}

// open opens all ranks of a job on a new Network.
func open(t testing.TB, cfg inproc.Config, ranks int) []transport.Transport {
	t.Helper()
	n := inproc.NewNetwork(cfg)
	trs := make([]transport.Transport, ranks)
	for i := range trs {
		var err error
		trs[i], err = n.Open(context.Background(), transport.Identity{Rank: i, WorldSize: ranks})
		require.NoError(t, err)
	}
	return trs
}

func TestConformance(t *testing.T) {
	for _, cfg := range []inproc.Config{
		{},
		{QueueDepth: 4},
		{Latency: 10 * time.Microsecond, Bandwidth: 2e9, QueueDepth: 7},
	} {
		t.Run(fmt.Sprintf("%v,%g,%d", cfg.Latency, cfg.Bandwidth, cfg.QueueDepth), func(t *testing.T) {
			transporttest.Run(t, suite(cfg))
		})
	}
}

func BenchmarkTransport(b *testing.B) { transporttest.Bench(b, suite(inproc.Config{})) }
