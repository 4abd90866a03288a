package ringootel_test

import (
	"context"
	"fmt"

	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/ringo-ccl/ringo/allreduce"
	ringootel "github.com/ringo-ccl/ringo/observe/otel"
	"github.com/ringo-ccl/ringo/reduce"
)

// This example records the spans in memory. A real program passes the provider of its exporter.
func ExampleNew() {
	recorder := tracetest.NewSpanRecorder()
	provider := trace.NewTracerProvider(trace.WithSpanProcessor(recorder))

	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{WorldSize: 1, Observer: ringootel.New(provider)})
	if err != nil {
		panic(err)
	}

	if err := allreduce.AllReduce(ctx, g, make([]float32, 256), reduce.Sum); err != nil {
		panic(err)
	}

	for _, span := range recorder.Ended() {
		fmt.Println(span.Name())
	}

	if err := g.Close(); err != nil {
		panic(err)
	}
	// Output: ringo.allreduce
}
