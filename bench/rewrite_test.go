package bench

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

// recordingGroup records calls to Barrier and Do.
type recordingGroup struct {
	Group
	calls []string
}

func (l *recordingGroup) Barrier(context.Context) error {
	l.calls = append(l.calls, "barrier")
	return nil
}

func (l *recordingGroup) Do(context.Context, allreduce.Request) error {
	l.calls = append(l.calls, "do")
	return nil
}

// TestPreparationIsNotTimed checks that a barrier separates setup from the timed call. Otherwise
// the timing would include the setup of slower ranks.
func TestPreparationIsNotTimed(t *testing.T) {
	for _, mode := range []Mode{Throughput, Latency} {
		g := &recordingGroup{}
		l := &loop{group: g, mode: mode, tick: func() {}, before: func() { g.calls = append(g.calls, "before") },
			do: func(ctx context.Context) error { return g.Do(ctx, allreduce.Request{}) }}
		_, err := l.timeIterations(t.Context(), make([]float64, 2))
		require.NoError(t, err)
		assert.Equal(t, "before barrier do before barrier do", strings.Join(g.calls, " "), mode)
	}
}
