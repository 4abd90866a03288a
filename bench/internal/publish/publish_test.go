package main

import (
	"io/fs"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPageIsCurrent(t *testing.T) {
	root := os.DirFS("../../..")
	want, err := generate(root)
	require.NoError(t, err)

	got, err := fs.ReadFile(root, pageFile)
	require.NoError(t, err)
	assert.Equal(t, want, string(got), "%s differs from the saved data; run go run ./bench/internal/publish", pageFile)
}

const (
	sampleOutput = `machine: 2 CPUs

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
		"<sub>Measured with `make study NAME=sample` on 2 CPUs. Some of its checks failed.</sub>\n"
	assert.Equal(t, strings.Replace(samplePage, "stale", want, 1), got)
}

func TestLabelsBecomePlainWords(t *testing.T) {
	labeled := table{columns: []string{"job"}, rows: [][]string{{"shm, 2 ranks"}, {"unknown"}}}
	assert.Equal(t, "| job |\n|---|\n| shared memory, 2 ranks |\n| unknown |\n", labeled.markdown())
}

func TestFillErrors(t *testing.T) {
	for want, damage := range map[string]*strings.Replacer{
		"is incomplete": strings.NewReplacer("outcome: failed\n", ""),
		"no rows":       strings.NewReplacer("c | a", "d"),
		"lacks its":     strings.NewReplacer("<!-- end -->", ""),
		"other.txt":     strings.NewReplacer("begin sample", "begin other"),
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
