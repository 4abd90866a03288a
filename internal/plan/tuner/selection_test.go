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
	for _, c := range []struct{ text, allReduce, broadcast, reordering string }{
		{"auto", "auto", "auto", ""},
		{"ring", "ring", "ring", "ring"},
		{"allreduce:chain", "chain", "", ""},
		{"allgather:ring", "", "", ""},
		{"broadcast:binomial", "", "binomial", ""},
		{"reduce:binomial", "", "", "binomial"},
		{" allreduce:ring , broadcast:binomial ", "ring", "binomial", "ring"},
		{"ring,broadcast:auto", "ring", "auto", "ring"},
		{"allreduce:ring,flat", "flat", "flat", ""},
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
		"rign":                `unknown algorithm "rign"; want auto, binomial, chain`,
		"scan:ring":           `"scan:ring"; want auto, chain, flat`,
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
