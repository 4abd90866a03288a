package record

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/observe"
)

// run runs n collectives, whose sizes are their sequence numbers. Every third is timed.
func (f *fixture) run(n int) {
	call := Collective{Template: new(Template)}
	for range n {
		seq := f.Begun() + 1
		call.Bytes = int(seq)
		call.Length = seq
		f.Begin(context.Background(), &call, seq%3 == 0)
		f.End(&call, nil)
	}
}

func describeLength(f wire.Fingerprint) string { return fmt.Sprint(f.Bytes) }

func checkCollectives(t *testing.T, r *observe.Record) {
	for i, o := range r.Operations {
		require.Equal(t, r.Dropped+uint64(i)+1, o.Seq)
		require.EqualValues(t, o.Seq, o.Bytes)
		require.Equal(t, fmt.Sprint(o.Seq), o.Call)
		require.Equal(t, o.Seq%3 == 0 || o.Seq%sampleInterval == 0, o.Start != 0)
		require.GreaterOrEqual(t, o.End, o.Start)
	}
}

func TestCollectivesOvertakeReader(t *testing.T) {
	f := newFixture()
	f.run(1000)
	r := f.Record(RingSize, func(call wire.Fingerprint) string {
		f.run(entryCount / 4)
		return describeLength(call)
	})

	assert.EqualValues(t, 1000, r.Collectives)
	assert.Len(t, r.Operations, 4)
	checkCollectives(t, r)
}

func TestConcurrentReader(t *testing.T) {
	const calls = 50_000
	f := newFixture()
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() { f.run(calls) })

	for f.Begun() < calls {
		checkCollectives(t, f.Record(RingSize, describeLength))
	}
}

// A collective with a done event returns while its GPU is still copying.
func TestSpansEndWithTheirCollective(t *testing.T) {
	var events observe.Trace
	var l Log
	l.Open(observe.Group{Size: 1}, NewLedger(observe.Now()), &events)

	call := &Collective{Template: new(Template)}
	l.Begin(t.Context(), call, true)
	l.Tracer.Begin(observe.Copying, 7, 100)
	l.End(call, nil)
	l.Tracer.End(observe.Copying, 7)

	r := events.Records()[0]
	require.Len(t, r.Spans, 1)
	assert.LessOrEqual(t, r.Spans[0].End, r.Operations[0].End)
}
