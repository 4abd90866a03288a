package allreduce_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

func TestPodWithoutIndex(t *testing.T) {
	t.Setenv("RINGO_SERVICE", "train")

	_, err := allreduce.Join(t.Context(), allreduce.Config{})
	assert.ErrorIs(t, err, allreduce.ErrInvalid)
	assert.ErrorContains(t, err, "completionMode: Indexed")
}

func TestBatchScriptWithoutSrun(t *testing.T) {
	t.Setenv("SLURM_PROCID", "0")
	t.Setenv("SLURM_NTASKS", "8")
	var logged strings.Builder

	g, err := allreduce.Join(t.Context(), allreduce.Config{Logger: slog.New(slog.NewTextHandler(&logged, nil))})
	require.NoError(t, err)
	assert.Equal(t, 1, g.Size())
	require.NoError(t, g.Close())
	assert.Regexp(t, "WARN.*runs alone.*srun", logged.String())
}
