//go:build unix

package notify

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandleReachesOnlyTheLaunchersFile(t *testing.T) {
	create := func() *os.File {
		f, err := os.OpenFile(filepath.Join(t.TempDir(), "a file"), os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
		require.NoError(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	launchers := create()
	unrelated := create()
	id, err := IDOf(int(launchers.Fd()))
	require.NoError(t, err)

	report := func(byPath, byDescriptor *os.File, s State) error {
		t.Setenv(HandleVariable, Handle{Path: byPath.Name(), Descriptor: int(byDescriptor.Fd()), ID: id}.String())
		return Append(byPath.Name(), s)
	}

	first := State{GroupName: "a", Group: Group{1, 1, 2}}
	require.NoError(t, report(unrelated, launchers, first))
	assert.Equal(t, first, stateIn(t, launchers.Name()))

	second := State{GroupName: "a", Group: Group{2, 2, 1}}
	require.NoError(t, report(launchers, unrelated, second))
	assert.Equal(t, second, stateIn(t, launchers.Name()))

	assert.ErrorContains(t, report(unrelated, unrelated, first), "neither descriptor")
	assert.Zero(t, stateIn(t, unrelated.Name()))
}

// A launch script may run as a rank of "ringo run". It must find the state in the last line of its own files.
func TestOnlyRingoRunAcceptsWaits(t *testing.T) {
	t.Setenv(HandleVariable, Handle{Path: "of ringo run", Rank: 2}.String())
	assert.True(t, AcceptsWaits("of ringo run", 2))
	assert.False(t, AcceptsWaits("of a script", 2))
}
