// Package ringootel exports Ringo's operations as OpenTelemetry spans:
//
//	g, err := allreduce.Join(ctx, allreduce.Config{Observer: ringootel.New(otel.GetTracerProvider())})
//
// Each operation becomes a span such as "ringo.allreduce" or "ringo.agree", which is a child of the span
// in its context. The attributes ringo.group.id and ringo.seq identify a collective across ranks. A job can
// run millions of operations per second, so configure a sampler.
//
// The attributes ringo.rank and ringo.peer are launch ranks, and ringo.group.rank is the rank in the group.
package ringootel

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/ringo-ccl/ringo/observe"
)

// New returns an observer that creates a span with provider when an operation ends.
func New(provider trace.TracerProvider) observe.Observer {
	return observer{provider.Tracer("github.com/ringo-ccl/ringo/observe/otel")}
}

type observer struct{ tracer trace.Tracer }

func (observer) WantsSpans() bool { return false }

func (ob observer) Observe(ctx context.Context, e observe.Event) {
	if e.Kind != observe.OperationEnded && e.Kind != observe.ControlEnded {
		return
	}
	o, g := &e.Operation, e.Group

	// Ringo's times drift from the wall clock that the other spans use, so only the duration is kept.
	end := time.Now()
	start := end.Add(-o.Duration())
	_, span := ob.tracer.Start(ctx, "ringo."+o.Name, trace.WithTimestamp(start))
	defer span.End(trace.WithTimestamp(end))
	if !span.IsRecording() {
		return
	}

	span.SetAttributes(
		attribute.String("ringo.group.name", g.Name),
		attribute.String("ringo.group.id", g.ID),
		attribute.Int("ringo.group.size", g.Size),
		attribute.Int("ringo.group.rank", g.Rank),
		attribute.Int("ringo.rank", g.LaunchRank),
		attribute.String("ringo.host", g.Host),
		attribute.String("ringo.transport", g.Transport),
		attribute.Int64("ringo.seq", int64(o.Seq)),
		attribute.Int("ringo.bytes", o.Bytes),
	)
	switch {
	case o.Control: // has neither an algorithm nor a peer
	case !o.IsP2P():
		span.SetAttributes(attribute.String("ringo.algorithm", o.Algorithm))
	case o.Peer != observe.AnyPeer:
		span.SetAttributes(attribute.Int("ringo.peer", g.LaunchRankOf(o.Peer)))
	}

	if o.Withdrawn {
		span.SetAttributes(attribute.Bool("ringo.withdrawn", true))
	}
	if e.Err != nil {
		span.SetStatus(codes.Error, e.Err.Error())
	}
}
