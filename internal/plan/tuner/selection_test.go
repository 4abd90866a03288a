package tuner_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
)

func TestParseSelection(t *testing.T) {
	// allReduce and broadcast are the selected algorithms, and reordering is the result of Reordering.
	for _, c := range []struct{ text, allReduce, broadcast, reordering string }{
		{text: "auto", allReduce: "auto", broadcast: "auto"},
		{text: "ring", allReduce: "ring", broadcast: "ring", reordering: "ring"},
		{text: "allreduce:chain", allReduce: "chain"},
		{text: "allgather:ring"},
		{text: "broadcast:binomial", broadcast: "binomial"},
		{text: "reduce:binomial", reordering: "binomial"},
		{text: " allreduce:ring , broadcast:binomial ", allReduce: "ring", broadcast: "binomial", reordering: "ring"},
		{text: "ring,broadcast:auto", allReduce: "ring", broadcast: "auto", reordering: "ring"},
		{text: "allreduce:ring,flat", allReduce: "flat", broadcast: "flat"},
	} {
		s, err := tuner.ParseSelection(c.text)
		require.NoError(t, err, c.text)
		assert.Equal(t, c.allReduce, s[schedule.AllReduce], c.text)
		assert.Equal(t, c.broadcast, s[schedule.Broadcast], c.text)
		assert.Equal(t, c.reordering, s.Reordering(), c.text)
	}
}

func TestParseSelectionErrors(t *testing.T) {
	for text, want := range map[string]string{
		"":                    `unknown algorithm ""`,
		"ring,":               `unknown algorithm ""`,
		"rign":                `unknown algorithm "rign"; want auto, binomial, bruck, chain`,
		"scan:ring":           `"scan:ring"; want auto, chain, direct, flat`,
		"allreduce:":          `unknown algorithm "allreduce:"`,
		"allreduce:ring:ring": "unknown algorithm",
		"sum:ring":            `collective "sum"`,
	} {
		_, err := tuner.ParseSelection(text)
		assert.ErrorContains(t, err, want, text)
	}
}

func FuzzParseSelection(f *testing.F) {
	for _, text := range []string{"auto", "ring, broadcast:binomial", "scan:ring", ":,", ""} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		s, err := tuner.ParseSelection(text)
		if err != nil {
			require.Nil(t, s)
			return
		}

		require.NotEmpty(t, s)
		for c, name := range s {
			require.True(t, c.Valid())
			require.True(t, name == tuner.Auto || slices.Contains(tuner.Algorithms(), name), name)
			require.Contains(t, text, name)
		}

		overridden, err := tuner.ParseSelection(text + ",scan:chain")
		require.NoError(t, err)
		s[schedule.Scan] = tuner.Chain
		require.Equal(t, s, overridden, "a later entry must override only its collective")
	})
}
