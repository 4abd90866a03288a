package workload

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAssignCores(t *testing.T) {
	cores := [][]int{{0, 8}, {1, 9}}
	want := map[int]string{1: "0,8", 2: "0,8 1,9", 3: "0 8 1", 4: "0 8 1 9", 5: ""}
	for ranks, text := range want {
		binding := assignCores(cores, ranks)
		assert.Equal(t, text, binding.String())

		for rank, cpus := range binding {
			parsed, err := cpusOfRank(text, rank)
			assert.NoError(t, err)
			assert.Equal(t, cpus, parsed)
		}
		_, err := cpusOfRank(text, ranks)
		assert.ErrorContains(t, err, "no entry for rank")
	}
}
