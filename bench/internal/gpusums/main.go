// Command gpusums times several ways to sum the same number of bytes, and prints a table of milliseconds.
//
//	RINGO_TRANSPORT=tcp ringo run -np 2 gpusums [flags] MIB...
//
// The ways take turns within each round, so a machine whose speed drifts affects them alike. A time is the median over the
// rounds of the slowest rank's time. The results are not checked; arbench does that.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

var (
	network  = flag.String("network", "TCP", "text of the first column")
	rounds   = flag.Int("rounds", 7, "number of timed rounds")
	pieceKiB = flag.Int("piece", 1024, "size in KiB of the calls into which some ways divide the buffer")
)

// warmUpRounds is enough for a group to allocate its memory and to add its sockets.
const warmUpRounds = 2

// A way is a column of the table. Each averages a buffer in place.
type way struct {
	name   string
	onHost bool
	typ    reduce.Type
	op     reduce.Op
	run    func(context.Context, *allreduce.Group, allreduce.Request) error
}

var ways = []way{
	{name: "host", onHost: true, typ: reduce.Float32, op: reduce.Avg, run: whole},
	{name: "GPU", typ: reduce.Float32, op: reduce.Avg, run: whole},
	{name: "quantized", typ: reduce.Float32, op: reduce.Avg.Quantized(), run: whole},
	{name: "bfloat16", typ: reduce.BF16, op: reduce.Avg, run: whole},
	{name: "started", typ: reduce.Float32, op: reduce.Avg, run: startedPieces},
	{name: "one by one", typ: reduce.Float32, op: reduce.Avg, run: blockingPieces},
}

func main() {
	flag.Parse()
	if err := run(context.Background(), flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "gpusums:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, sizes []string) (err error) {
	if *rounds < 1 || *pieceKiB < 1 {
		return errors.New("-rounds and -piece must be at least 1")
	}

	device, err := cuda.OpenLocal()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, device.Close()) }()

	g, err := allreduce.Join(ctx, allreduce.Config{Device: device})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()

	header := []string{"network", "ranks", "MiB"}
	for _, w := range ways {
		header = append(header, w.name)
	}
	printRow(g, header)
	printRow(g, slices.Repeat([]string{"---"}, len(header)))

	for _, size := range sizes {
		mebibytes, err := strconv.Atoi(size)
		if err != nil {
			return err
		}
		times, err := measure(ctx, g, device, mebibytes<<20)
		if err != nil {
			return err
		}
		printRow(g, append([]string{*network, strconv.Itoa(g.Size()), size}, times...))
	}
	return nil
}

func printRow(g *allreduce.Group, cells []string) {
	if g.Rank() == 0 {
		fmt.Printf("|%s|\n", strings.Join(cells, "|"))
	}
}

// measure returns the formatted time of each way for a buffer of so many bytes.
func measure(ctx context.Context, g *allreduce.Group, device cuda.Device, bytes int) (cells []string, err error) {
	// Repeated averages, unlike sums, never overflow. Both halves of this float32 are finite if they are read as bfloat16.
	onHost := slices.Repeat([]float32{1.0019}, bytes/reduce.Float32.Size())
	onGPU, err := gpu.From(device, onHost)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, onGPU.Free()) }()

	seconds := make([][]float64, len(ways))
	for range warmUpRounds + *rounds {
		for i, w := range ways {
			buffer := onGPU.Memory()
			if w.onHost {
				buffer = mem.Of(onHost)
			}
			request := allreduce.Request{Collective: allreduce.CollectiveAllReduce, Type: w.typ, Op: w.op, Dst: buffer, Src: buffer}

			if err := g.Barrier(ctx); err != nil {
				return nil, err
			}
			start := time.Now()
			if err := w.run(ctx, g, request); err != nil {
				return nil, err
			}
			seconds[i] = append(seconds[i], time.Since(start).Seconds())
		}
	}

	for _, all := range seconds {
		timed := all[warmUpRounds:]
		if err := allreduce.AllReduce(ctx, g, timed, reduce.Max); err != nil {
			return nil, err
		}
		cells = append(cells, fmt.Sprintf("%.2f", 1e3*quantile.Of(timed, 0.5)))
	}
	return cells, nil
}

func whole(ctx context.Context, g *allreduce.Group, r allreduce.Request) error { return g.Do(ctx, r) }

func blockingPieces(ctx context.Context, g *allreduce.Group, r allreduce.Request) error {
	for _, piece := range piecesOf(r) {
		if err := g.Do(ctx, piece); err != nil {
			return err
		}
	}
	return nil
}

func startedPieces(ctx context.Context, g *allreduce.Group, r allreduce.Request) error {
	var works []*allreduce.Work
	for _, piece := range piecesOf(r) {
		work, err := g.Start(ctx, piece)
		if err != nil {
			return err
		}
		works = append(works, work)
	}

	for _, work := range works {
		if err := work.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// piecesOf divides r, which works in place, into requests of at most pieceKiB.
func piecesOf(r allreduce.Request) (pieces []allreduce.Request) {
	buffer := r.Dst
	size := *pieceKiB << 10
	for off := 0; off < buffer.Len(); off += size {
		r.Dst = buffer.Slice(off, min(size, buffer.Len()-off))
		r.Src = r.Dst
		pieces = append(pieces, r)
	}
	return pieces
}
