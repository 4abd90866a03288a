package notify

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// stateIn returns the last state in the file at path, which need not exist.
func stateIn(t *testing.T, path string) State {
	text, err := os.ReadFile(path)
	if !os.IsNotExist(err) {
		require.NoError(t, err)
	}
	return Parse(text)
}

func TestNamedGroup(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rank")
	for _, step := range []struct {
		state  State
		counts bool
	}{
		{State{GroupName: "a b\n", Group: Group{1, 1, 2}}, true},
		{State{GroupName: "a b\n", Group: Group{3, 2, 1}, Lost: []int{1}}, true},
		{State{GroupName: "a b\n", Finished: true}, true},
		{State{GroupName: "c", Group: Group{4, 2, 1}}, true},
		{State{GroupName: "a b\n", Group: Group{2, 1, 2}}, false},
		{State{Group: Group{5, 1, 2}, Lost: []int{1}}, true},
		{State{GroupName: "a b\n", Finished: true}, false},
	} {
		want := stateIn(t, path)
		if step.counts {
			want = step.state
		}
		require.NoError(t, Append(path, step.state))
		assert.Equal(t, want, stateIn(t, path), "after %+v", step.state)
	}
}

func TestRefuse(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rank")
	member := State{Group: Group{1, 2, 3}}
	require.NoError(t, Append(path, member))

	require.NoError(t, Refuse(path, "side group"))
	assert.Equal(t, member, stateIn(t, path))

	require.NoError(t, Refuse(path, ""))
	assert.Equal(t, State{Group: member.Group, Refused: true}, stateIn(t, path))

	require.NoError(t, Append(path, member))
	assert.Equal(t, member, stateIn(t, path), "the process has joined after all")
}

func TestClosedGroupNameIsReplaced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rank")
	warmUp := State{GroupName: "warm-up", Group: Group{1, 2, 1}, Lost: []int{1}}
	training := State{GroupName: "training", Group: Group{2, 2, 1}, Lost: []int{0}}

	require.NoError(t, Append(path, warmUp))
	require.NoError(t, Release(path, warmUp.GroupName))
	assert.Equal(t, warmUp, stateIn(t, path))

	require.NoError(t, Append(path, training))
	assert.Equal(t, training, stateIn(t, path))
}

func TestNamedGroupBesideAnotherGroupLosesNoRank(t *testing.T) {
	for name, join := range map[string]func(path string) error{
		"independent":         Share,
		"another named group": func(path string) error { return Append(path, State{GroupName: "b", Group: Group{2, 1, 2}}) },
	} {
		path := filepath.Join(t.TempDir(), "rank")
		require.NoError(t, Append(path, State{GroupName: "a", Group: Group{1, 2, 1}, Lost: []int{1}}))
		require.NoError(t, join(path))
		assert.Equal(t, State{GroupName: "a", Group: Group{1, 2, 1}}, stateIn(t, path), name)
	}
}
