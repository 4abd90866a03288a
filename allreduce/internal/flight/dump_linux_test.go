package flight_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// TestReadOnlyDirectory uses a directory in which not even root can create a file.
func TestReadOnlyDirectory(t *testing.T) {
	r := newRank(t)
	r.cfg.TraceDir = "/proc"
	assert.ErrorContains(t, r.start().close(), "open /proc/.partial")
}

func TestDumpIsPrivate(t *testing.T) {
	defer unix.Umask(unix.Umask(0))
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t)
		r.cfg.DumpDir = t.TempDir()
		r.start().begin(small)
		r.abort(1)

		dumps := names(t, r.cfg.DumpDir)
		require.Len(t, dumps, 1)
		info, err := os.Stat(filepath.Join(r.cfg.DumpDir, dumps[0]))
		require.NoError(t, err)
		assert.Equal(t, os.FileMode(0o600), info.Mode())
	})
}

// TestNoPartialFile stands in for a full disk with a limit on the file size. It runs in a process of
// its own, because the limit would also apply to the files of "go test".
func TestNoPartialFile(t *testing.T) {
	const isChild = "FLIGHT_TEST_CHILD"
	if os.Getenv(isChild) == "" {
		t.Setenv(isChild, "1")
		out, err := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestNoPartialFile$").CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}

	r := newRank(t)
	r.cfg.TraceDir = t.TempDir()
	r.start()

	var old unix.Rlimit
	require.NoError(t, unix.Getrlimit(unix.RLIMIT_FSIZE, &old))
	require.NoError(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: 10, Max: old.Max}))
	err := r.close()
	require.NoError(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &old))

	assert.ErrorIs(t, err, unix.EFBIG)
	assert.Empty(t, names(t, r.cfg.TraceDir))
}
