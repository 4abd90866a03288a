package chart

import (
	"bytes"
	"encoding/json"
	"image/png"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gonum.org/v1/plot"

	"github.com/ringo-ccl/ringo/bench"
)

// curves returns a report with realistic bandwidths.
func curves(ops ...string) *bench.Report {
	r := bench.NewReport(bench.Setup{Ranks: 4, Transport: "tcp", Algorithm: "ring", Mode: bench.Throughput})
	for i, op := range ops {
		for size := 1 << 10; size <= 64<<20; size *= 4 {
			at := func(micros float64) bench.Measurement {
				alg := bench.Bandwidth(float64(size) / micros / 1e3) // GB/s
				return bench.Measurement{Time: micros, AlgBW: alg, BusBW: alg * 1.5}
			}
			micros := 40 + float64(size)/float64(2200-300*i)
			r.Add(bench.Result{Size: size, Type: "float32", Op: op, Collective: "allreduce",
				OutOfPlace: at(micros), InPlace: at(micros * 0.9)})
		}
	}
	return r
}

// sampleReport reads a golden file of package bench, which has one row for each special case.
func sampleReport(t *testing.T, name string) *bench.Report {
	text, err := os.ReadFile(filepath.Join("..", "testdata", name))
	require.NoError(t, err)
	var r bench.Report
	require.NoError(t, json.Unmarshal(text, &r))
	return &r
}

func TestPlot(t *testing.T) {
	for name, r := range map[string]*bench.Report{"one": curves("sum"), "three": curves("sum", "max", "avg"),
		"no curve": sampleReport(t, "report1.json"), "sparse": sampleReport(t, "report.json")} {
		var svg, image bytes.Buffer
		require.NoError(t, Plot(&svg, r, "svg"), name)
		for _, text := range []string{"bus bandwidth", "message size", "4 ranks", "over tcp"} {
			if r.Config.Ranks == 4 && !strings.Contains(svg.String(), text) {
				t.Errorf("%s: SVG does not contain %q", name, text)
			}
		}
		require.NoError(t, Plot(&image, r, "png"), name)
		if dir := os.Getenv("BENCH_PLOT_DIR"); dir != "" {
			os.WriteFile(dir+"/"+name+".png", image.Bytes(), 0o644)
		}
		_, err := png.Decode(&image)
		assert.NoError(t, err, name)
	}
}

func TestPlotLegend(t *testing.T) {
	lines := linesOf(curves("sum", "max").Results)
	if len(lines) != 4 || lines[0].name(lines) != "sum out of place" || lines[3].name(lines) != "max in place" {
		t.Errorf("%d lines, first %q", len(lines), lines[0].name(lines))
	}
	lines = linesOf(curves("sum").Results)
	assert.Equal(t, "out of place", lines[0].name(lines), "first line")
}

func TestPlotFormat(t *testing.T) {
	for path, want := range map[string]string{"a.svg": "svg", "b/c.PNG": "png", "a": "", "a.jpg": "", "svg": ""} {
		if got, err := PlotFormat(path); got != want || (err == nil) != (want != "") {
			t.Errorf("PlotFormat(%q) = %q, %v", path, got, err)
		}
	}
}

func TestSizeTicks(t *testing.T) {
	labels := func(ticks []plot.Tick) (s []string) {
		for _, t := range ticks {
			if t.Label != "" {
				s = append(s, t.Label)
			}
		}
		return s
	}
	assert.Equal(t, "1K 2K 4K 8K", strings.Join(labels(SizeTicks{}.Ticks(1<<10, 1<<13)), " "))
	if got := labels(SizeTicks{}.Ticks(4, math.Exp2(32))); len(got) < 6 || len(got) > 12 || got[0] != "4" {
		t.Error(got)
	}
}
