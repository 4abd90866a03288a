package notify

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestEvictions checks that only the group that speaks for the job can get a process killed.
func TestEvictions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	check := func(want Evictions, errs ...error) {
		t.Helper()
		for _, err := range errs {
			require.NoError(t, err)
		}
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		assert.Equal(t, want, Parse(text).Evictions)
	}
	group := Group{ID: 1, Generation: 1, Size: 2}

	check(Evictions{Self: "a", Evicted: []string{"b"}},
		Apply(path, "side", "a"), Append(path, State{Group: group, GroupName: "side"}), Evict(path, "side", []string{"b"}))
	check(Evictions{Self: "a"}, Share(path))
	check(Evictions{Self: "c"}, Apply(path, "", "c"), Append(path, State{Group: group}), Evict(path, "side", []string{"d"}))
	check(Evictions{Self: "e", Evicted: []string{"f", "g"}, Rejoins: true, Alive: 2},
		Apply(path, "", "e"), Evict(path, "", []string{"f", "g"}), SetRejoins(path, true), ReportAlive(path), ReportAlive(path))
}
