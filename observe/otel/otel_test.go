package ringootel_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/ringo-ccl/ringo/allreduce"
	ringootel "github.com/ringo-ccl/ringo/observe/otel"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestSpans(t *testing.T) {
	recorder := tracetest.NewSpanRecorder()
	provider := trace.NewTracerProvider(trace.WithSpanProcessor(recorder))
	ctx, step := provider.Tracer("test").Start(t.Context(), "step")

	g, err := allreduce.Join(ctx, allreduce.Config{WorldSize: 1, Observer: ringootel.New(provider)})
	require.NoError(t, err)
	defer g.Close()

	x := make([]float32, 10)
	require.NoError(t, allreduce.AllReduce(ctx, g, x, reduce.Sum))
	require.NoError(t, allreduce.Send(ctx, g, x, 0))
	require.ErrorIs(t, allreduce.Recv(ctx, g, x[1:], 0), allreduce.ErrMismatch)

	want := []struct {
		name   string
		bytes  int
		failed bool
	}{
		{"ringo.allreduce", 40, false},
		{"ringo.send", 40, false},
		{"ringo.recv", 36, true},
	}
	spans := recorder.Ended()
	require.Len(t, spans, len(want))

	for i, s := range spans {
		assert.Equal(t, want[i].name, s.Name())
		assert.Equal(t, step.SpanContext(), s.Parent())
		assert.Equal(t, want[i].failed, s.Status().Code == codes.Error)
		assert.Contains(t, s.Attributes(), attribute.Int("ringo.bytes", want[i].bytes))
		assert.True(t, s.EndTime().After(s.StartTime()))
	}
}

func TestWithdrawnReceiveDoesNotFail(t *testing.T) {
	ctx := t.Context()
	recorder := tracetest.NewSpanRecorder()
	provider := trace.NewTracerProvider(trace.WithSpanProcessor(recorder))
	g, err := allreduce.Join(ctx, allreduce.Config{WorldSize: 1, Observer: ringootel.New(provider)})
	require.NoError(t, err)
	defer g.Close()

	work, err := g.Start(ctx, allreduce.RecvRequest(make([]int, 1), allreduce.AnySource))
	require.NoError(t, err)
	require.True(t, work.Cancel())
	require.ErrorIs(t, work.Wait(ctx), allreduce.ErrWithdrawn)

	spans := recorder.Ended()
	require.Len(t, spans, 1)
	assert.Equal(t, codes.Unset, spans[0].Status().Code)

	attributes := spans[0].Attributes()
	assert.Contains(t, attributes, attribute.Bool("ringo.withdrawn", true))
	assert.Contains(t, attributes, attribute.Int("ringo.bytes", 0))
	assert.NotContains(t, attributes, attribute.Int("ringo.peer", -1))
}
