// Package pictures draws the pictures of docs/reference/collectives.md from the results of real calls.
package pictures

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/reduce"
)

var update = flag.Bool("update", false, "rewrite the pictures in docs/img")

const (
	ranks = 4
	root  = 2
)

// Each rank's inputs use one decimal place, so the digits of a result show who contributed to it.
var (
	places = [ranks]int{1, 10, 100, 1000}
	colors = [ranks]string{"#9ecbff", "#ffc680", "#a3e0b0", "#e6b8f0"}
)

// lengths holds the length of a buffer on each rank.
type lengths [ranks]int

func onAll(n int) lengths  { return lengths{n, n, n, n} }
func onRoot(n int) lengths { return lengths{root: n} }

func TestCollectives(t *testing.T) {
	collectives := []struct {
		name     string
		src, dst lengths
		request  func(dst, src []int) allreduce.Request
	}{
		{"AllReduce", onAll(3), onAll(3), withSum(allreduce.AllReduceRequest)},
		{"Broadcast", onRoot(3), onAll(3), withRoot(allreduce.BroadcastRequest)},
		{"Reduce", onAll(3), onRoot(3), func(dst, src []int) allreduce.Request {
			return allreduce.ReduceRequest(dst, src, reduce.Sum, root)
		}},
		{"AllGather", onAll(1), onAll(ranks), allreduce.AllGatherRequest[int]},
		{"ReduceScatter", onAll(ranks), onAll(1), withSum(allreduce.ReduceScatterRequest)},
		{"AllToAll", onAll(ranks), onAll(ranks), allreduce.AllToAllRequest[int]},
		{"Gather", onAll(1), onRoot(ranks), withRoot(allreduce.GatherRequest)},
		{"Scatter", onRoot(ranks), onAll(1), withRoot(allreduce.ScatterRequest)},
		{"Scan", onAll(3), onAll(3), withSum(allreduce.ScanRequest)},
	}
	for _, c := range collectives {
		t.Run(c.name, func(t *testing.T) {
			var src, dst [ranks][]int
			for rank := range ranks {
				dst[rank] = make([]int, c.dst[rank])
				for i := range c.src[rank] {
					src[rank] = append(src[rank], (i+1)*places[rank])
				}
			}

			allreducetest.Run(t, ranks, func(ctx context.Context, g *allreduce.Group) error {
				return g.Do(ctx, c.request(dst[g.Rank()], src[g.Rank()]))
			}, allreducetest.InProcess())
			picture := draw(c.name, dst, src)

			file := filepath.Join("../../../docs/img", "collective-"+strings.ToLower(c.name)+".svg")
			if *update {
				require.NoError(t, os.WriteFile(file, []byte(picture), 0o644))
			}
			saved, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, string(saved), picture, "if the change is intended, run this test with -update")
		})
	}
}

func withSum(f func(dst, src []int, op reduce.Op) allreduce.Request) func(dst, src []int) allreduce.Request {
	return func(dst, src []int) allreduce.Request { return f(dst, src, reduce.Sum) }
}

func withRoot(f func(dst, src []int, root int) allreduce.Request) func(dst, src []int) allreduce.Request {
	return func(dst, src []int) allreduce.Request { return f(dst, src, root) }
}

// The layout, in pixels. Each rank has a row, with its source left of the arrow and its result right of it.
const (
	cellWidth  = 52
	cellHeight = 28
	rowHeight  = 36
	baseline   = 19 // of the text in a cell
	top        = 36
	left       = 76
	arrowWidth = 140
	margin     = 16
	height     = top + (ranks-1)*rowHeight + cellHeight + margin
)

// draw returns an SVG picture. Its background is opaque, so that it is legible on a dark page too.
func draw(name string, dst, src [ranks][]int) string {
	arrowLeft := left + len(src[root])*cellWidth
	dstLeft := arrowLeft + arrowWidth
	width := dstLeft + len(dst[root])*cellWidth + margin

	var c canvas
	c.line(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%[1]d" height="%d"`, width, height)
	c.line(`  font-family="sans-serif" font-size="14" text-anchor="middle" fill="#1f2328">`)
	c.line(`<rect width="%d" height="%d" rx="8" fill="#f6f8fa"/>`, width, height)

	for rank := range ranks {
		c.text(left/2, top+rank*rowHeight+baseline, fmt.Sprint("rank ", rank))
	}
	c.buffers(left, "src", src)
	c.arrow(arrowLeft, name)
	c.buffers(dstLeft, "dst", dst)

	c.line(`</svg>`)
	return c.String()
}

// A canvas collects SVG elements.
type canvas struct{ strings.Builder }

func (c *canvas) line(format string, args ...any) {
	fmt.Fprintf(c, format+"\n", args...)
}

func (c *canvas) text(x, y int, text any) {
	c.line(`<text x="%d" y="%d">%v</text>`, x, y, text)
}

func (c *canvas) arrow(x int, label string) {
	const y = (top + height - margin) / 2
	c.text(x+arrowWidth/2, y-12, label)
	c.line(`<path d="M%d %dh%dm-8-6l8 6-8 6" fill="none" stroke="#57606a" stroke-width="2"/>`,
		x+margin, y, arrowWidth-2*margin)
}

// buffers draws one buffer of each rank below a title.
func (c *canvas) buffers(x int, title string, buffers [ranks][]int) {
	c.text(x+len(buffers[root])*cellWidth/2, top-12, title)
	for rank, buffer := range buffers {
		for i, value := range buffer {
			c.cell(x+i*cellWidth, top+rank*rowHeight, value)
		}
	}
}

// cell draws an element, with a stripe in the color of each rank that has contributed to it.
func (c *canvas) cell(x, y, value int) {
	var stripes []string
	for rank, place := range places {
		if digit := value / place % 10; digit != 0 {
			stripes = append(stripes, colors[rank])
		}
	}

	const rect = `<rect x="%d" y="%d" width="%d" height="%d" `
	for i, color := range stripes {
		offset := i * cellHeight / len(stripes)
		c.line(rect+`fill="%s"/>`, x, y+offset, cellWidth, cellHeight-offset, color)
	}
	c.line(rect+`fill="none" stroke="#57606a"/>`, x, y, cellWidth, cellHeight)
	c.text(x+cellWidth/2, y+baseline, value)
}
