package notify

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStandIn(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rank")
	for _, step := range []struct {
		state  State
		counts bool
	}{
		{State{StandIn: "a b\n", Group: Group{1, 1, 2}}, true},
		{State{StandIn: "a b\n", Group: Group{3, 2, 1}, Lost: []int{1}}, true},
		{State{StandIn: "a b\n", Finished: true}, true},
		{State{StandIn: "c", Group: Group{4, 2, 1}}, true},
		{State{StandIn: "a b\n", Group: Group{2, 1, 2}}, false},
		{State{Group: Group{5, 1, 2}, Lost: []int{1}}, true},
		{State{StandIn: "a b\n", Finished: true}, false},
	} {
		want := Read(path)
		if step.counts {
			want = step.state
		}
		require.NoError(t, Append(path, step.state))
		assert.Equal(t, want, Read(path), "after %+v", step.state)
	}
}

func TestRefuse(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rank")
	member := State{Group: Group{1, 2, 3}}
	require.NoError(t, Append(path, member))

	require.NoError(t, Refuse(path, "side group"))
	assert.Equal(t, member, Read(path))

	require.NoError(t, Refuse(path, ""))
	assert.Equal(t, State{Group: member.Group, Refused: true}, Read(path))

	require.NoError(t, Append(path, member))
	assert.Equal(t, member, Read(path), "the process has joined after all")
}

func TestClosedStandInIsReplaced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rank")
	warmUp := State{StandIn: "warm-up", Group: Group{1, 2, 1}, Lost: []int{1}}
	training := State{StandIn: "training", Group: Group{2, 2, 1}, Lost: []int{0}}

	require.NoError(t, Append(path, warmUp))
	require.NoError(t, Release(path, warmUp.StandIn))
	assert.Equal(t, warmUp, Read(path))

	require.NoError(t, Append(path, training))
	assert.Equal(t, training, Read(path))
}

func TestStandInBesideAnotherGroupLosesNoRank(t *testing.T) {
	for name, join := range map[string]func(path string) error{
		"independent":      Share,
		"another stand-in": func(path string) error { return Append(path, State{StandIn: "b", Group: Group{2, 1, 2}}) },
	} {
		path := filepath.Join(t.TempDir(), "rank")
		require.NoError(t, Append(path, State{StandIn: "a", Group: Group{1, 2, 1}, Lost: []int{1}}))
		require.NoError(t, join(path))
		assert.Equal(t, State{StandIn: "a", Group: Group{1, 2, 1}}, Read(path), name)
	}
}
