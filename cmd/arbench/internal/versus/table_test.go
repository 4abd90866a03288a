package versus

import (
	"bytes"
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite testdata/sample.md")

func TestReportGolden(t *testing.T) {
	text, err := os.ReadFile("testdata/sample.csv")
	require.NoError(t, err)
	var s samples
	require.NoError(t, s.read(bytes.NewReader(text)))
	var out bytes.Buffer
	require.NoError(t, write(&out, s, "ringo", "allreduce float32 sum"))
	if *update {
		require.NoError(t, os.WriteFile("testdata/sample.md", out.Bytes(), 0o644))
	}
	want, err := os.ReadFile("testdata/sample.md")
	require.NoError(t, err)
	if out.String() != string(want) {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}

// TestPairing checks the sample data against values computed by hand.
func TestPairing(t *testing.T) {
	var s samples
	f, err := os.Open("testdata/sample.csv")
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, s.read(f))
	own := cell{"ringo", "tcp", 2, 1 << 20}
	assert.EqualValues(t, 110, s.overall(own), "ringo 1M: median")
	c, ok := s.best("gloo", 2, 1<<20)
	if !ok || c.Config != "halving_doubling" {
		t.Errorf("best gloo at 1M: %+v, want halving_doubling", c)
	}
	if c, _ := s.best("gloo", 2, 4<<20); c.Config != "new_ring" {
		t.Errorf("best gloo at 4M: %+v, want new_ring", c)
	}
	assert.Equal(t, "x2.18 [1.30–2.50]", spread(s.ratios(c, own), 3), "gloo/ringo 1M")
	ompi := cell{"openmpi", "tcp", 2, 1 << 20}
	assert.Equal(t, "x1.57 [1.55–1.60] n=2", spread(s.ratios(ompi, own), 3), "a round with wrong elements must not count")
	if len(s.wrong) != 1 || len(s.failed) != 1 {
		t.Errorf("excluded: %d wrong, %d failed; want 1 and 1", len(s.wrong), len(s.failed))
	}
}

func TestConvert(t *testing.T) {
	const text = `{"results":[{"size":1048576,"actual_iterations":17,"ranks":2,"in_place":{"time":101,"nwrong":0},
		"min_us":90.25,"p50_us":100.5,"p99_us":130,"cpu_us":7},
		{"size":4194304,"in_place":{"time":1,"nwrong":"3"},"min_us":900,"p50_us":950,"p99_us":1100}]}`
	var out bytes.Buffer
	require.NoError(t, convertArbench(strings.NewReader(text), &out, row{Library: "ringo", Config: "x", Ranks: 2, Iters: 20}))
	want := "ringo,x,2,1048576,17,90.25,100.50,130.00,0,101.00,7.00\nringo,x,2,4194304,20,900.00,950.00,1100.00,3,1.00,0.00\n"
	assert.Equal(t, want, out.String())
}

func TestConvertErrors(t *testing.T) {
	for name, text := range map[string]string{
		"not checked": `{"results":[{"size":4,"in_place":{"time":1,"nwrong":"N/A"},"p50_us":1}]}`,
		"no check":    `{"results":[{"size":4,"in_place":{"time":1},"p50_us":1}]}`,
		"no median":   `{"results":[{"size":4,"in_place":{"time":1,"nwrong":0}}]}`,
		"other ranks": `{"results":[{"size":4,"ranks":8,"in_place":{"time":1,"nwrong":0},"p50_us":1}]}`,
		"no results":  `{"results":[]}`,
		"errors":      `{"results":[],"errors":["rank 1 is gone"]}`,
		"truncated":   `{"results":[{"size":4,`,
	} {
		assert.Error(t, convertArbench(strings.NewReader(text), &bytes.Buffer{}, row{}), "%s: accepted", name)
	}
}

func TestReadErrors(t *testing.T) {
	for _, line := range []string{"A.0,0,gloo,ring,2,4", "A.0,0,gloo,ring,2,4,1,1,x,1,0,1,1",
		"A.0,0,gloo,ring,2,4,1,1,0,1,0,1,1"} {
		var s samples
		assert.Error(t, s.read(strings.NewReader(line)), "accepted %q", line)
	}
}

func TestEmptyIsAnError(t *testing.T) {
	var s samples
	require.NoError(t, s.read(strings.NewReader("# run A\n")))
	assert.Error(t, write(&bytes.Buffer{}, s, "ringo", ""), "want an error for input without rows")
}
