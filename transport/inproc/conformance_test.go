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
	network := inproc.NewNetwork(cfg)
	transports := make([]transport.Transport, ranks)
	for rank := range transports {
		tr, err := network.Open(context.Background(), transport.Identity{Rank: rank, WorldSize: ranks})
		require.NoError(t, err)
		transports[rank] = tr
	}
	return transports
}

func TestConformance(t *testing.T) {
	configs := []inproc.Config{
		{},
		{QueueDepth: 4}, // the minimum
		{Latency: 10 * time.Microsecond, Bandwidth: 2e9, QueueDepth: 7},
	}
	if testing.Short() {
		configs = configs[:1]
	}

	for _, cfg := range configs {
		name := fmt.Sprintf("%v,%g,%d", cfg.Latency, cfg.Bandwidth, cfg.QueueDepth)
		t.Run(name, func(t *testing.T) {
			transporttest.Run(t, suite(cfg))
		})
	}
}

func BenchmarkTransport(b *testing.B) {
	transporttest.Bench(b, suite(inproc.Config{}))
}
