package flight_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

// These tests run in virtual time, in which writing a file takes no time and so never times out.

// inspect returns the record that "ringo status" gets.
func (r *rank) inspect() *observe.Record {
	lineages, err := membership.Inspect(r.t.Context(), r.store, time.Minute)
	require.NoError(r.t, err)
	records, err := observe.Read(bytes.NewReader(lineages[0].Replies[0]))
	require.NoError(r.t, err)
	require.Len(r.t, records, 1)
	return records[0]
}

func TestInspectionPings(t *testing.T) {
	unreachable := func(context.Context) error { return extension.ErrUnreachable }
	frozen := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}

	for _, test := range []struct {
		name       string
		waitingFor int
		blocked    time.Duration
		ping       func(context.Context) error
		want       string
	}{
		{name: "unreachable", waitingFor: 1, blocked: time.Second, ping: unreachable, want: observe.Unreachable},
		{name: "frozen", waitingFor: 1, blocked: time.Second, ping: frozen, want: observe.Unresponsive},
		{name: "merely late", waitingFor: 1, blocked: time.Second, ping: func(context.Context) error { return nil }},
		{name: "not blocked for long", waitingFor: 1, blocked: 500 * time.Millisecond, ping: unreachable},
		{name: "waiting for its own GPU", waitingFor: 0, blocked: time.Second, ping: unreachable},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRank(t)
			r.ping = test.ping
			blockedSince := observe.Now() - observe.Time(test.blocked)
			r.pending = []observe.Operation{{Name: observe.Recv, Peer: test.waitingFor, Start: blockedSince}}

			record := r.start().inspect()
			assert.Equal(t, &observe.Wait{Peer: test.waitingFor, Ping: test.want}, record.Wait, test.name)
		})
	}
}

// TestInspectionSize checks that the replies of all ranks together stay small.
func TestInspectionSize(t *testing.T) {
	for size, want := range map[int]int{2: 100, 256: 32, 4096: 16} {
		synctest.Test(t, func(t *testing.T) {
			r := newRank(t)
			r.cfg.Group.Size = size
			r.start().run(large, 100)
			assert.Len(t, r.inspect().Operations, want, "%d ranks", size)
		})
	}
}

// TestCloseWaitsForInspection checks that the recorder does not use its group after Close.
func TestCloseWaitsForInspection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		finished := false
		r.cfg.Pending = func() []observe.Operation {
			<-time.After(time.Second)
			finished = true
			return nil
		}
		r.start()

		_, err := membership.Inspect(t.Context(), r.store, time.Millisecond) // gives up before the reply
		require.NoError(t, err)
		require.NoError(t, r.close())
		assert.True(t, finished)
	})
}

// names returns the names of the entries of dir.
func names(t *testing.T, dir string) (list []string) {
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		list = append(list, e.Name())
	}
	return list
}

// belowAFile returns the name of a directory that cannot be created.
func belowAFile(t *testing.T) string {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	return filepath.Join(file, "dir")
}

func TestDump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		r.cfg.DumpDir = filepath.Join(t.TempDir(), "new")
		r.cfg.Group.Name = "../é 1"
		r.cfg.Group.LaunchRank = 5
		r.start().begin(small)
		assert.NoDirExists(t, r.cfg.DumpDir)

		r.abort(1)
		assert.Equal(t, []string{"---é-1-rank5.ringo.json"}, names(t, r.cfg.DumpDir))
		records, err := observe.Load(r.cfg.DumpDir)
		require.NoError(t, err)
		assert.Equal(t, []string{"barrier #1"}, describe(records[0].Running))
		assert.Equal(t, 1, records[0].Abort.Rank)
	})
}

func TestNoDumpWithoutDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t).start()
		r.abort(1)
		assert.Empty(t, r.log.String())
	})
}

func TestLongNameIsCutAtTheFront(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		r.cfg.DumpDir = t.TempDir()
		r.cfg.Group.Name = strings.Repeat("x", 300)
		r.start().abort(1)

		const kept = 100 - len("-rank0") // the limit does not include the extension
		assert.Equal(t, []string{strings.Repeat("x", kept) + "-rank0.ringo.json"}, names(t, r.cfg.DumpDir))
	})
}

func TestSubgroupDumpsAreBounded(t *testing.T) {
	testenv.Long(t)
	dumpNames := &flight.DumpNames{Root: "world"}
	dir := t.TempDir()
	for i := range 70 {
		synctest.Test(t, func(t *testing.T) {
			r := newRank(t)
			r.cfg.DumpDir = dir
			r.cfg.DumpNames = dumpNames
			r.cfg.Group.Name = fmt.Sprint("step", i)
			r.cfg.Group.Subgroup = true
			r.start().abort(1)
		})
		require.Len(t, names(t, dir), min(i+1, 64))
	}
	assert.Contains(t, names(t, dir), "world-sub0-rank0.ringo.json")
}

// TestOneRankLogsTheDump checks that the hint appears once, and if possible not on the rank that failed.
func TestOneRankLogsTheDump(t *testing.T) {
	for _, test := range []struct {
		rank, size, blamed int
		want               bool
	}{
		{rank: 0, size: 2, blamed: 1, want: true},
		{rank: 1, size: 2, blamed: 1, want: false},
		{rank: 0, size: 2, blamed: 0, want: false},
		{rank: 1, size: 2, blamed: 0, want: true},
		{rank: 0, size: 1, blamed: 0, want: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRank(t)
			r.cfg.DumpDir = t.TempDir()
			r.cfg.Group.Rank = test.rank
			r.cfg.Group.Size = test.size
			r.start().abort(test.blamed)
			assert.Equal(t, test.want, strings.Contains(r.log.String(), "run: ringo status "+r.cfg.DumpDir), "%+v", test)
		})
	}
}

func TestDumpFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		r.cfg.DumpDir = belowAFile(t)
		r.start().abort(1)
		assert.Contains(t, r.log.String(), `cannot dump the flight recorder; set RINGO_DUMP_DIR to a writable directory" cause="mkdir`)
	})
}

func TestSlowDumpDelaysAbortByASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		r.cfg.DumpDir = t.TempDir()
		resume := make(chan struct{})
		r.cfg.Pending = func() []observe.Operation {
			<-resume
			return nil
		}
		r.start()

		start := time.Now()
		r.abort(1)
		assert.Equal(t, time.Second, time.Since(start))

		close(resume)
		synctest.Wait()
		assert.Len(t, names(t, r.cfg.DumpDir), 1)
	})
}

// A rank that is between two calls must not get the error, and exit, while its files are being written.
func TestNewCallsSeeAbortAfterTrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		r.cfg.TraceDir = t.TempDir()
		r.cfg.Pending = func() []observe.Operation {
			assert.NoError(t, r.cfg.Health.Err())
			return nil
		}

		r.start().abort(1)
		assert.Error(t, r.cfg.Health.Err())
		assert.Len(t, names(t, r.cfg.TraceDir), 1)
	})
}

// setCacheDir sets the variables from which os.UserCacheDir derives its result on any platform.
func setCacheDir(t *testing.T, dir string) {
	for _, name := range []string{"XDG_CACHE_HOME", "HOME", "LocalAppData"} {
		t.Setenv(name, dir)
	}
}

func TestDefaultDumpDir(t *testing.T) {
	setCacheDir(t, t.TempDir())
	assert.Equal(t, "job", filepath.Base(flight.DefaultDumpDir("")))
	assert.Equal(t, "--", filepath.Base(flight.DefaultDumpDir("..")))

	setCacheDir(t, "")
	assert.Empty(t, flight.DefaultDumpDir("job1"))
}

func TestOldJobsAreRemoved(t *testing.T) {
	for _, test := range []struct {
		name    string
		job     string // whose default directory is used
		old     int
		wantOld int
	}{
		{name: "few jobs", job: "job1", old: 3, wantOld: 3},
		{name: "too many jobs", job: "job1", old: 22, wantOld: 19},
		{name: "chosen by the user", job: "another", old: 22, wantOld: 22},
	} {
		setCacheDir(t, t.TempDir())
		dir := flight.DefaultDumpDir(test.job)
		parent := filepath.Dir(dir)

		// The names sort in another order than the times: old0 is the newest, then old1.
		want := []string{test.job}
		for age := range test.old {
			name := fmt.Sprint("old", age)
			modified := time.Now().Add(-time.Duration(age+1) * time.Hour)
			require.NoError(t, os.MkdirAll(filepath.Join(parent, name, "dump"), 0o700))
			require.NoError(t, os.Chtimes(filepath.Join(parent, name), modified, modified))
			if age < test.wantOld {
				want = append(want, name)
			}
		}

		synctest.Test(t, func(t *testing.T) {
			r := newRank(t)
			r.cfg.DumpDir = dir
			r.start().abort(1)
		})
		assert.ElementsMatch(t, want, names(t, parent), test.name)
	}
}

func TestCloseKeepsTheTraceOfAnAbort(t *testing.T) {
	r := newRank(t)
	r.cfg.TraceDir = t.TempDir()
	r.start().begin(small)
	r.cfg.Log.SetWaitingFor(1)
	r.abort(1)

	r.cfg.Log.SetWaitingFor(-1)
	require.NoError(t, r.close())
	records, err := observe.Load(r.cfg.TraceDir)
	require.NoError(t, err)
	assert.Equal(t, &observe.Wait{Peer: 1}, records[0].Wait)
	assert.Equal(t, 1, records[0].Abort.Rank)
}

func TestDumpAndTraceShareASample(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		r.cfg.DumpDir = t.TempDir()
		r.cfg.TraceDir = t.TempDir()
		r.cfg.Pending = func() []observe.Operation {
			<-time.After(time.Millisecond) // a second sample would have another uptime
			return nil
		}
		r.start().abort(1)

		dumps, err := observe.Load(r.cfg.DumpDir)
		require.NoError(t, err)
		traces, err := observe.Load(r.cfg.TraceDir)
		require.NoError(t, err)
		require.NotNil(t, dumps[0].Sample)
		assert.Equal(t, dumps[0].Sample, traces[0].Sample)
	})
}

func TestAbortWritesOnlyOutdatedTraces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		world := newRank(t)
		world.related = new(health.Related)
		world.cfg.TraceDir = t.TempDir()
		world.start()

		// abortWrites aborts a new subgroup, and reports whether that has written the trace of the world.
		abortWrites := func() bool {
			sub := newRank(t)
			sub.related = world.related
			sub.cfg.TraceDir = t.TempDir()
			sub.start().abort(1)
			return os.Remove(filepath.Join(world.cfg.TraceDir, "world-id-rank0.ringo.json")) == nil
		}

		assert.True(t, abortWrites(), "first abort")
		assert.False(t, abortWrites(), "idle")

		world.run(small, 1)
		assert.True(t, abortWrites(), "after a collective")
		assert.False(t, abortWrites(), "idle again")

		world.begin(small)
		assert.True(t, abortWrites(), "in a collective")
		assert.True(t, abortWrites(), "still in the collective")
	})
}

func TestTraceDir(t *testing.T) {
	r := newRank(t)
	r.cfg.TraceDir = t.TempDir()
	r.start().run(small, 300) // more than the flight recorder keeps
	require.NoError(t, r.close())

	assert.Equal(t, []string{"world-id-rank0.ringo.json"}, names(t, r.cfg.TraceDir))
	records, err := observe.Load(r.cfg.TraceDir)
	require.NoError(t, err)
	assert.Len(t, records[0].Operations, 300)
}

func TestTraceFails(t *testing.T) {
	r := newRank(t)
	r.cfg.TraceDir = belowAFile(t)
	assert.ErrorContains(t, r.start().close(), "write the trace to RINGO_TRACE_DIR")
}
