package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestCompare compares a report with itself, a slower copy, and a run with more ranks.
func TestCompare(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir := t.TempDir()
	name := func(n string) string { return filepath.Join(dir, n) }
	r := arbench(t, "-np", "2", "-e", "4K", "-J", name("old.json"))
	require.Zero(t, r.Status, r.Stderr)
	r = arbench(t, "-np", "3", "-e", "4K", "-J", name("three.json"))
	require.Zero(t, r.Status, r.Stderr)

	// The report has rows for 1K and 4K, so this changes two of its four measurements.
	slow := readJSON(t, name("old.json"))
	for _, row := range slow.Results {
		for i := range row.Repeats.InPlace {
			row.Repeats.InPlace[i] *= 1000
		}
	}
	f, err := os.Create(name("slow.json"))
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, bench.WriteJSON(f, &slow))

	cases := []struct {
		old, new string
		status   int
		message  string
	}{
		{old: "old.json", new: "old.json", status: cli.OK, message: "# slower: 0 of 4 measurements; faster: 0\n"},
		{old: "old.json", new: "slow.json", status: cli.Failed, message: "# slower: 2 of 4 measurements; faster: 0\n"},
		{old: "slow.json", new: "old.json", status: cli.OK, message: "# slower: 0 of 4 measurements; faster: 2\n"},
		{old: "old.json", new: "three.json", status: cli.Usage, message: "differ in number of ranks: 2 vs. 3\n"},
		{old: "old.json", new: "none.json", status: cli.Usage, message: "no such file"},
	}
	for _, c := range cases {
		r := arbench(t, "compare", name(c.old), name(c.new), "-J", name("c.json"))
		output := r.Stdout + r.Stderr
		assert.Equal(t, c.status, r.Status, "%s and %s:\n%s", c.old, c.new, output)
		assert.Contains(t, output, c.message, "%s and %s", c.old, c.new)
	}

	// The usage errors have not replaced the file of the third case.
	text, err := os.ReadFile(name("c.json"))
	require.NoError(t, err)
	assert.Contains(t, string(text), `"faster": 2`)
}
