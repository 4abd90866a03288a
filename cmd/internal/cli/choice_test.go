package cli

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

var testChoice = Choice{
	Noun:      "name",
	Available: []string{"1", "nccl", "allreduce", "two-words"},
	Aliases:   map[string]string{"both": "two-words", "other": "missing"},
	Advice:    map[string]string{"foreign": "use -x"},
}

func TestChoiceFind(t *testing.T) {
	for name, want := range map[string]string{
		"NCCL":                         "nccl",
		"Two_Words":                    "two-words",
		"MPI_BOTH":                     "two-words",
		"torch.distributed.all_reduce": "allreduce",
	} {
		got, err := testChoice.Find(name)
		assert.NoError(t, err)
		assert.Equal(t, want, got, name)
	}

	for name, want := range map[string]string{
		"":              `unknown name ""; available: 1, nccl, allreduce, two-words`,
		"-1":            `unknown name "-1"`,
		"other":         `unknown name "other"; available`,
		"MPI_FOREIGN":   `unknown name "MPI_FOREIGN" (use -x); available`,
		"MPI_Allredcue": "(did you mean allreduce?)",
	} {
		_, err := testChoice.Find(name)
		assert.ErrorContains(t, err, want)
	}
}
