package ulimit

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, work)) }

// starved is the rank that runs out of descriptors. It is the highest rank, so it accepts and never dials.
const starved = 2

// A scenario is what the starved rank does without descriptors.
type scenario string

const (
	shrink     scenario = "shrink"
	receive    scenario = "receive"
	receiveAny scenario = "receive from any source"
	pause      scenario = "pause" // and then receive, with descriptors
)

func work(ctx context.Context, w *harness.Worker, s scenario) error {
	g, err := w.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	defer g.Close()

	x := make([]int32, 1)
	var restore func() error
	switch g.Rank() {
	case 1:
		err = allreduce.Send(ctx, g, x, starved)
	case starved:
		if err := openTransport(ctx, g); err != nil {
			return err
		}
		restore, err = forbidDescriptors()
	}
	if err != nil {
		return err
	}
	_ = w.Report(s) // a string can be encoded
	w.Pause()

	switch {
	case s == shrink:
		shrunk, err := g.Shrink(ctx)
		if err != nil {
			return err
		}
		return shrunk.Close()
	case g.Rank() == 0:
		err = allreduce.Send(ctx, g, x, starved)
	case g.Rank() == starved:
		err = receiveFromRank0(ctx, g, s, restore)
	}
	if err != nil {
		return err
	}
	return g.Barrier(ctx)
}

// openTransport receives the message of rank 1 and waits for another. The transport opens its own descriptors at the
// first message and the first sleep. The withdrawn probe must not count as a need for connections.
func openTransport(ctx context.Context, g *allreduce.Group) error {
	if err := allreduce.Recv(ctx, g, make([]int32, 1), 1); err != nil {
		return err
	}

	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err := g.Probe(brief, allreduce.AnySource, 0); !errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("probe: got %v, want a timeout", err)
	}
	return nil
}

func receiveFromRank0(ctx context.Context, g *allreduce.Group, s scenario, restore func() error) error {
	source := 0
	switch s {
	case receiveAny:
		source = allreduce.AnySource
	case pause:
		if err := restore(); err != nil {
			return err
		}
	}

	return allreduce.Recv(ctx, g, make([]int32, 1), source)
}

// forbidDescriptors makes every attempt to open a file or socket fail, until restore is called. Unlike
// [harness.Rank.ForbidNewDescriptors], it keeps the hard limit, so that the rank can undo it.
func forbidDescriptors() (restore func() error, err error) {
	var old unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &old); err != nil {
		return nil, err
	}

	restore = func() error { return unix.Setrlimit(unix.RLIMIT_NOFILE, &old) }
	const standardStreams = 3
	return restore, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: standardStreams, Max: old.Max})
}

// start returns a job whose ranks have paused after one of them has run out of descriptors.
func start(t *testing.T, s scenario, env ...string) (context.Context, *harness.Job) {
	testenv.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	t.Cleanup(cancel)

	j := harness.NewTestJob(t, "ulimit", s, testhosts.New(t, starved+1).Hosts...)
	j.Env = append([]string{"RINGO_DUMP_DIR=none", "RINGO_JOIN_TIMEOUT=1h"}, env...)
	require.NoError(t, j.StartAll())
	for _, r := range j.Ranks {
		_, err := r.WaitFor(ctx, harness.Reported)
		require.NoError(t, err)
	}
	return ctx, j
}

func resume(ranks []*harness.Rank) {
	for _, r := range ranks {
		r.Resume()
	}
}

// awaitFailure waits for r to exit with an error that matches pattern.
func awaitFailure(ctx context.Context, t *testing.T, r *harness.Rank, pattern string) {
	t.Helper()
	_, err := r.Wait(ctx)
	require.NoError(t, err)

	failures := r.Events(harness.GaveUp)
	require.NotEmpty(t, failures)
	assert.Regexp(t, pattern, failures[0].Text)
}

const shortage = `cannot accept connections .*ulimit -n.*too many open files`

func TestShrinkContinuesWithoutStarvedRank(t *testing.T) {
	ctx, j := start(t, shrink)
	resume(j.Ranks)

	awaitFailure(ctx, t, j.Ranks[starved], shortage)
	harness.RequireSuccess(t, j.Except(starved)...)
}

func TestReceiveFails(t *testing.T) {
	t.Parallel()
	for _, s := range []scenario{receive, receiveAny} {
		t.Run(string(s), func(t *testing.T) {
			ctx, j := start(t, s)
			resume(j.Ranks)

			for _, r := range j.Ranks {
				awaitFailure(ctx, t, r, fmt.Sprintf("rank %d .*%s", starved, shortage))
			}
		})
	}
}

// TestShortageIsHarmlessWithoutNeed lets rank 0 dial for longer than the peer timeout before its message is wanted.
func TestShortageIsHarmlessWithoutNeed(t *testing.T) {
	ctx, j := start(t, pause, "RINGO_PEER_TIMEOUT=15s")
	resume(j.Except(starved))

	// The warnings are 10 s apart, so the third comes between the first two errors of Accept.
	warnings := 0
	_, err := j.Ranks[starved].WaitForLine(ctx, func(line string) bool {
		if strings.Contains(line, "too many open files") {
			warnings++
		}
		return warnings == 3
	})
	require.NoError(t, err)

	j.Ranks[starved].Resume()
	harness.RequireSuccess(t, j.Ranks...)
}
