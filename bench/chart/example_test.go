package chart_test

import (
	"bytes"
	"fmt"
	"image/png"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/bench/chart"
)

// This example plots made-up results. Real ones come from bench.Run, or from decoding the file that
// "arbench -J" writes.
func ExamplePlot() {
	results := bench.NewReport(bench.Setup{Ranks: 4, Transport: "tcp", Algorithm: "ring", Mode: bench.Throughput})
	for i, busBW := range []bench.Bandwidth{0.6, 0.9, 1.1} {
		m := bench.Measurement{BusBW: busBW}
		results.Add(bench.Result{Collective: "allreduce", Type: "float32", Op: "sum", Size: 1 << (20 + i), OutOfPlace: m, InPlace: m})
	}

	var image bytes.Buffer
	if err := chart.Plot(&image, results, "png"); err != nil {
		panic(err)
	}

	size, err := png.DecodeConfig(&image)
	if err != nil {
		panic(err)
	}
	fmt.Println(size.Width, "by", size.Height, "pixels")
	// Output: 864 by 528 pixels
}
