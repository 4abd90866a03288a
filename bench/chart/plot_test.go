package chart

import (
	"bytes"
	"encoding/json"
	"image/png"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
)

// curves returns a report with realistic bandwidths, in which each operator is slower than the last.
func curves(ops ...string) *bench.Report {
	r := bench.NewReport(bench.Setup{Ranks: 4, Transport: "tcp", Algorithm: "ring", Mode: bench.Throughput})
	for i, op := range ops {
		bytesPerMicrosecond := float64(2200 - 300*i)
		for size := 1 << 10; size <= 64<<20; size *= 4 {
			micros := 40 + float64(size)/bytesPerMicrosecond
			r.Add(bench.Result{
				Size:       size,
				Type:       "float32",
				Op:         op,
				Collective: "allreduce",
				OutOfPlace: measurement(size, micros),
				InPlace:    measurement(size, micros*0.9),
			})
		}
	}
	return r
}

// measurement returns the result of an AllReduce on four ranks, whose bus factor is 1.5.
func measurement(size int, micros float64) bench.Measurement {
	algBW := bench.Bandwidth(float64(size) / micros / 1e3) // GB/s
	return bench.Measurement{Time: micros, AlgBW: algBW, BusBW: algBW * 1.5}
}

// sampleReport reads a golden file of package bench, which has one row for each special case.
func sampleReport(t *testing.T, name string) *bench.Report {
	text, err := os.ReadFile(filepath.Join("..", "testdata", name))
	require.NoError(t, err)
	var r bench.Report
	require.NoError(t, json.Unmarshal(text, &r))
	return &r
}

// TestPlot draws reports in both formats. To look at the images, set BENCH_PLOT_DIR.
func TestPlot(t *testing.T) {
	reports := map[string]*bench.Report{
		"one":      curves("sum"),
		"three":    curves("sum", "max", "avg"),
		"no curve": sampleReport(t, "report1.json"), // one rank has no bus bandwidth
		"sparse":   sampleReport(t, "report.json"),
	}
	for name, r := range reports {
		var svg bytes.Buffer
		require.NoError(t, Plot(&svg, r, "svg"), name)
		if r.Config.Ranks == 4 {
			for _, text := range []string{"bus bandwidth", "message size", "4 ranks", "over tcp"} {
				assert.Contains(t, svg.String(), text, name)
			}
		}

		var image bytes.Buffer
		require.NoError(t, Plot(&image, r, "png"), name)
		if dir := os.Getenv("BENCH_PLOT_DIR"); dir != "" {
			os.WriteFile(dir+"/"+name+".png", image.Bytes(), 0o644)
		}
		_, err := png.Decode(&image)
		assert.NoError(t, err, name)
	}
}

// TestPlotLegend checks that the legend names the operator only if the lines differ in it.
func TestPlotLegend(t *testing.T) {
	lines := linesOf(curves("sum", "max").Results)
	require.Len(t, lines, 4)
	assert.Equal(t, "sum out of place", lines[0].name(lines))
	assert.Equal(t, "max in place", lines[3].name(lines))

	lines = linesOf(curves("sum").Results)
	assert.Equal(t, "out of place", lines[0].name(lines), "first line")
}

func TestPlotFormat(t *testing.T) {
	for path, want := range map[string]string{"a.svg": "svg", "b/c.PNG": "png"} {
		got, err := PlotFormat(path)
		assert.NoError(t, err, path)
		assert.Equal(t, want, got, path)
	}

	for _, path := range []string{"a", "a.jpg", "svg"} {
		got, err := PlotFormat(path)
		assert.Error(t, err, path)
		assert.Empty(t, got, path)
	}
}

// AllToAll has no in-place line, which must not shift the colors of the collectives after it.
func TestPlacementsShareAColor(t *testing.T) {
	lines := []line{
		{series: series{collective: "alltoall", placement: outOfPlace}},
		{series: series{collective: "allreduce", placement: outOfPlace}},
		{series: series{collective: "allreduce", placement: inPlace}},
	}
	for i, want := range []int{0, 1, 1} {
		assert.Equal(t, want, lines[i].colorIndex(lines), "line %d", i)
	}
}
