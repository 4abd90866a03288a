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
		{State{StandIn: "c", Group: Group{2, 1, 2}}, false},
		{State{StandIn: "a b\n", Group: Group{3, 2, 1}, Lost: []int{1}}, true},
		{State{StandIn: "a b\n", Finished: true}, true},
		{State{StandIn: "c", Group: Group{4, 2, 1}}, false},
		{State{Group: Group{5, 1, 2}}, true},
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
