package main

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPagesAreCurrent(t *testing.T) {
	root := os.DirFS("../../..")
	pages, err := generate(root)
	require.NoError(t, err)

	for name, want := range pages {
		got, err := fs.ReadFile(root, name)
		require.NoError(t, err)
		assert.Equal(t, want, string(got), "%s differs from the saved data; run go run ./bench/internal/publish", name)
	}
}

// TestRangesInReadme checks the README's table for one host, which summarizes the runs of the study pair.
func TestRangesInReadme(t *testing.T) {
	root := os.DirFS("../../..")
	readme, err := fs.ReadFile(root, "README.md")
	require.NoError(t, err)

	summary := table{columns: []string{"rewritten data", "speed relative to the best peer"}}
	for _, name := range []string{"pair", "pair_intel"} {
		s, err := readStudy(root, dataDir, name)
		require.NoError(t, err)
		for _, other := range s.tables {
			summary.appendRowsOf(other)
		}
	}

	speeds := map[string][]string{} // all have the form 0.00, so they sort like numbers
	for _, row := range summary.rows {
		job, speed := row[0], strings.Trim(row[1], "*")
		speeds[job] = append(speeds[job], speed)
	}

	endOfLabel := map[string]string{
		"shm, 2 ranks, slices":          "through shared memory",
		"shm, 2 ranks, `Alloc` buffers": "without a copy",
		"tcp, 2 ranks, slices":          "over TCP",
	}
	for job, label := range endOfLabel {
		require.NotEmpty(t, speeds[job], job)
		want := fmt.Sprintf("%s | %s to %s |", label, slices.Min(speeds[job]), slices.Max(speeds[job]))
		assert.True(t, strings.Contains(string(readme), want), "README.md lacks a row that ends with %q", want)
	}
}

const (
	sampleOutput = `commit: 0123abcd
machine: 2 CPUs

| a | b | c |
|---|--:|---|
| 1 | 2 | 3 |
| 6 | 7 | 8 |

| a | b |
|---|---|
| 4 | 2 |

outcome: failed
`
	samplePage = "before\n<!-- begin sample: c | a | b=2 -->\nstale\n<!-- end -->\nafter\n"
)

func saved(output string) fs.FS {
	return fstest.MapFS{dataDir + "/sample.txt": {Data: []byte(output)}}
}

func TestFill(t *testing.T) {
	got, err := fill(saved(sampleOutput), samplePage)
	require.NoError(t, err)

	want := "\n| c | a |\n|---|---|\n| 3 | 1 |\n\n" +
		"<sub>Study `sample` at commit 0123abcd, on 2 CPUs. Some of its checks failed.</sub>\n"
	assert.Equal(t, strings.Replace(samplePage, "stale", want, 1), got)
}

func TestFillErrors(t *testing.T) {
	for want, damage := range map[string]*strings.Replacer{
		"is incomplete":       strings.NewReplacer("outcome: failed\n", ""),
		"uncommitted changes": strings.NewReplacer("abcd", "abcd-dirty"),
		"no rows":             strings.NewReplacer("c | a", "d"),
		"lacks its":           strings.NewReplacer("<!-- end -->", ""),
		"other.txt":           strings.NewReplacer("begin sample", "begin other"),
	} {
		_, err := fill(saved(damage.Replace(sampleOutput)), damage.Replace(samplePage))
		assert.ErrorContains(t, err, want)
	}
}

func TestRefusesWeakComparisons(t *testing.T) {
	assert.NoError(t, checkComparisons("- seed: 1; rounds: 6; duration: 1 s\n- seed: 2; rounds: 12; duration: 1 s\n"))
	assert.ErrorContains(t, checkComparisons("- seed: 1; rounds: 6; x\n- seed: 2; rounds: 5; x\n"), "too few rounds")
	assert.ErrorContains(t, checkComparisons("- no verdict: try --gbit 1\n"), "try --gbit 1")
}

func TestMissingValueIsNotTakenFromEarlierRow(t *testing.T) {
	format := logFormat{
		columns:  "section | a | b",
		row:      "$section | $a | $b",
		headings: []string{`== (?P<section>.*)`},
		patterns: []string{`a=(?P<a>.*)`, `b=(?P<b>.*)`},
	}
	got := format.extract("== first\na=1\nb=2\nb=3\n")
	assert.Equal(t, [][]string{{"first", "1", "2"}, {"first", "-", "3"}}, got.rows)
}
