package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// TestCompare compares a report with itself, a slower copy, and a run with more ranks.
func TestCompare(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := func(n string) string { return filepath.Join(dir, n) }
	if r := arbench(t, "-np", "2", "-e", "4K", "-J", name("old.json")); r.Status != 0 {
		t.Fatalf("status %d\n%s", r.Status, r.Stderr)
	}
	if r := arbench(t, "-np", "3", "-e", "4K", "-J", name("three.json")); r.Status != 0 {
		t.Fatalf("status %d\n%s", r.Status, r.Stderr)
	}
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
	for _, c := range []struct {
		old, new string
		status   int
		message  string
	}{
		{"old.json", "old.json", cli.OK, "# slower: 0 of 4 measurements; faster: 0\n"},
		{"old.json", "slow.json", cli.Failed, "# slower: 2 of 4 measurements; faster: 0\n"},
		{"slow.json", "old.json", cli.OK, "# slower: 0 of 4 measurements; faster: 2\n"},
		{"old.json", "three.json", cli.Usage, "differ in number of ranks: 2 vs. 3\n"},
		{"old.json", "none.json", cli.Usage, "no such file"},
	} {
		r := arbench(t, "compare", name(c.old), name(c.new), "-J", name("c.json"))
		if r.Status != c.status || !strings.Contains(r.Stdout+r.Stderr, c.message) {
			t.Errorf("%s and %s: status %d, want %d and %q\n%s%s",
				c.old, c.new, r.Status, c.status, c.message, r.Stdout, r.Stderr)
		}
	}
	if text, err := os.ReadFile(name("c.json")); err != nil || !strings.Contains(string(text), `"faster": 2`) {
		t.Errorf("want a JSON report with 2 faster results, got: %v\n%s", err, text)
	}
}
