package ringoprom_test

import (
	"context"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ringo-ccl/ringo/allreduce"
	ringoprom "github.com/ringo-ccl/ringo/observe/prometheus"
	"github.com/ringo-ccl/ringo/reduce"
)

// This example reads a metric from its own registry, which a real program serves with
// promhttp.HandlerFor.
func ExampleNew() {
	metrics := ringoprom.New()
	registry := prometheus.NewRegistry()
	registry.MustRegister(metrics)

	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{WorldSize: 1, Observer: metrics})
	if err != nil {
		panic(err)
	}

	if err := allreduce.AllReduce(ctx, g, make([]float32, 256), reduce.Sum); err != nil {
		panic(err)
	}

	families, err := registry.Gather()
	if err != nil {
		panic(err)
	}
	for _, family := range families {
		if family.GetName() == "ringo_operation_bytes_total" {
			fmt.Println(family.GetMetric()[0].GetCounter().GetValue(), "bytes")
		}
	}

	if err := g.Close(); err != nil {
		panic(err)
	}
	// Output: 1024 bytes
}
