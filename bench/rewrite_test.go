package bench

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

// recordingGroup is a group that notes what it is called for.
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

// TestPreparationIsNotTimed: a barrier stands between what ranks prepare and what is timed, or
// each would wait for the slowest's preparations in its own time.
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
