package launcher

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestSlurmLocalSize(t *testing.T) {
	for _, test := range []struct {
		tasks, node string
		want        int // 0 if unknown
	}{
		{"4", "0", 4},
		{"4(x2),1", "0", 4},
		{"4(x2),1", "1", 4},
		{"4(x2),1", "2", 1},
		{"2,3(x2),5", "3", 5},
		{"4(x2)", "2", 0},
		{"4(x2)", "", 0},
		{"", "0", 0},
		{"x", "0", 0},
		{"4(x", "0", 0},
		{"0(x2)", "0", 0},
	} {
		e := environ("SLURM_STEP_TASKS_PER_NODE=" + test.tasks + " SLURM_NODEID=" + test.node)
		got := slurmLocalSize(e)
		assert.Equal(t, test.want, got.value, "%q on node %q", test.tasks, test.node)
	}
}
