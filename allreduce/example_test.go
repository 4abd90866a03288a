package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// A launcher such as mpirun, srun or torchrun starts this program once per rank. Without a launcher,
// the group has a single rank.
//
// The other examples use a test helper instead: onRanks(n, f) joins n ranks in one process, calls f
// on each and prints the results.
func Example() {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer g.Close()

	gradient := []float32{1, 2, 3}
	if err := allreduce.AllReduce(ctx, g, gradient, reduce.Avg); err != nil {
		log.Fatal(err)
	}
	fmt.Println(g.Size(), gradient)
	// Output: 1 [1 2 3]
}

func ExampleAllReduce() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		x := []int{1, g.Rank()}
		err := allreduce.AllReduce(ctx, g, x, reduce.Sum)
		return x, err
	})
	// Output:
	// rank 0: [3 3]
	// rank 1: [3 3]
	// rank 2: [3 3]
}

// A user-defined operator on a struct finds the maximum and its rank, like MPI_MAXLOC.
func ExampleAllReduce_maxLoc() {
	type located struct {
		Value float64
		Rank  int
	}
	maxLoc := reduce.Func("maxloc", true, func(in, inout []located) {
		for i, a := range in {
			if b := inout[i]; a.Value > b.Value || a.Value == b.Value && a.Rank < b.Rank {
				inout[i] = a
			}
		}
	})
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		scores := []float64{0.5, 0.9, 0.7}
		x := []located{{scores[g.Rank()], g.Rank()}}
		err := allreduce.AllReduce(ctx, g, x, maxLoc)
		return x[0], err
	})
	// Output:
	// rank 0: {0.9 1}
	// rank 1: {0.9 1}
	// rank 2: {0.9 1}
}

func ExampleAllReduceTo() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := []float32{float32(g.Rank()), 10}
		dst := make([]float32, len(src))
		err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Avg)
		return fmt.Sprint(src, dst), err
	})
	// Output:
	// rank 0: [0 10] [1 10]
	// rank 1: [1 10] [1 10]
	// rank 2: [2 10] [1 10]
}

func ExampleReduce() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var dst []int
		if g.Rank() == root {
			dst = make([]int, 2)
		}
		src := []int{g.Rank(), 10 - g.Rank()}
		err := allreduce.Reduce(ctx, g, dst, src, reduce.Max, root)
		return dst, err
	})
	// Output:
	// rank 0: [2 10]
	// rank 1: []
	// rank 2: []
}

func ExampleReduceScatter() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := []int{1, 2, 3, 4, 5, 6}
		dst := make([]int, len(src)/g.Size())
		err := allreduce.ReduceScatter(ctx, g, dst, src, reduce.Sum)
		return dst, err
	})
	// Output:
	// rank 0: [3 6]
	// rank 1: [9 12]
	// rank 2: [15 18]
}

func ExampleReduceScatterV() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		counts := []int{1, 2, 3}
		src := []int{1, 2, 3, 4, 5, 6}
		dst := make([]int, counts[g.Rank()])
		err := allreduce.ReduceScatterV(ctx, g, dst, src, counts, reduce.Sum)
		return dst, err
	})
	// Output:
	// rank 0: [3]
	// rank 1: [6 9]
	// rank 2: [12 15 18]
}

func ExampleScan() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := []int{g.Rank() + 1}
		dst := make([]int, 1)
		err := allreduce.Scan(ctx, g, dst, src, reduce.Sum)
		return dst, err
	})
	// Output:
	// rank 0: [1]
	// rank 1: [3]
	// rank 2: [6]
}

func ExampleAllGather() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := []int{10 * g.Rank(), 10*g.Rank() + 1}
		dst := make([]int, g.Size()*len(src))
		err := allreduce.AllGather(ctx, g, dst, src)
		return dst, err
	})
	// Output:
	// rank 0: [0 1 10 11 20 21]
	// rank 1: [0 1 10 11 20 21]
	// rank 2: [0 1 10 11 20 21]
}

// Each rank knows only its own length, so the ranks gather the counts first.
func ExampleAllGatherV() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := [][]int{{1}, {2, 3}, {4, 5, 6}}[g.Rank()]
		counts := make([]int, g.Size())
		if err := allreduce.AllGather(ctx, g, counts, []int{len(src)}); err != nil {
			return nil, err
		}
		dst := make([]int, counts[0]+counts[1]+counts[2])
		err := allreduce.AllGatherV(ctx, g, dst, src, counts)
		return dst, err
	})
	// Output:
	// rank 0: [1 2 3 4 5 6]
	// rank 1: [1 2 3 4 5 6]
	// rank 2: [1 2 3 4 5 6]
}

func ExampleGather() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var dst []int
		if g.Rank() == root {
			dst = make([]int, g.Size())
		}
		src := []int{10 * g.Rank()}
		err := allreduce.Gather(ctx, g, dst, src, root)
		return dst, err
	})
	// Output:
	// rank 0: [0 10 20]
	// rank 1: []
	// rank 2: []
}

func ExampleGatherV() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var dst []int
		if g.Rank() == root {
			dst = make([]int, 6)
		}
		counts := []int{1, 2, 3} // required on all ranks
		src := [][]int{{1}, {2, 3}, {4, 5, 6}}[g.Rank()]
		err := allreduce.GatherV(ctx, g, dst, src, counts, root)
		return dst, err
	})
	// Output:
	// rank 0: [1 2 3 4 5 6]
	// rank 1: []
	// rank 2: []
}

func ExampleScatter() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var src []int
		if g.Rank() == root {
			src = []int{1, 2, 3, 4, 5, 6}
		}
		dst := make([]int, 2)
		err := allreduce.Scatter(ctx, g, dst, src, root)
		return dst, err
	})
	// Output:
	// rank 0: [1 2]
	// rank 1: [3 4]
	// rank 2: [5 6]
}

func ExampleScatterV() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var src []int
		if g.Rank() == root {
			src = []int{1, 2, 3, 4, 5, 6}
		}
		counts := []int{1, 2, 3} // required on all ranks
		dst := make([]int, counts[g.Rank()])
		err := allreduce.ScatterV(ctx, g, dst, src, counts, root)
		return dst, err
	})
	// Output:
	// rank 0: [1]
	// rank 1: [2 3]
	// rank 2: [4 5 6]
}

// AllToAll transposes a matrix of which each rank holds one row.
func ExampleAllToAll() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := [][]int{{1, 2, 3}, {4, 5, 6}, {7, 8, 9}}[g.Rank()]
		dst := make([]int, len(src))
		err := allreduce.AllToAll(ctx, g, dst, src)
		return dst, err
	})
	// Output:
	// rank 0: [1 4 7]
	// rank 1: [2 5 8]
	// rank 2: [3 6 9]
}

// An AllToAll of the send counts yields the receive counts.
func ExampleAllToAllV() {
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := [][]int{{1, 2, 3}, {4, 5, 6, 7}}[g.Rank()]
		sendCounts := [][]int{{1, 2}, {3, 1}}[g.Rank()]
		recvCounts := make([]int, g.Size())
		if err := allreduce.AllToAll(ctx, g, recvCounts, sendCounts); err != nil {
			return nil, err
		}
		dst := make([]int, recvCounts[0]+recvCounts[1])
		err := allreduce.AllToAllV(ctx, g, dst, src, sendCounts, recvCounts)
		return dst, err
	})
	// Output:
	// rank 0: [1 4 5 6]
	// rank 1: [2 3 7]
}

func ExampleBroadcast() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 2
		x := []int{g.Rank(), 10 * g.Rank()}
		err := allreduce.Broadcast(ctx, g, x, root)
		return x, err
	})
	// Output:
	// rank 0: [2 20]
	// rank 1: [2 20]
	// rank 2: [2 20]
}

func ExampleBroadcastTo() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var src []int
		if g.Rank() == root {
			src = []int{1, 2}
		}
		dst := make([]int, 2)
		err := allreduce.BroadcastTo(ctx, g, dst, src, root)
		return dst, err
	})
	// Output:
	// rank 0: [1 2]
	// rank 1: [1 2]
	// rank 2: [1 2]
}

func ExampleBroadcastBytes() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var config []byte
		if g.Rank() == root {
			config = []byte(`{"epochs": 10}`)
		}
		config, err := allreduce.BroadcastBytes(ctx, g, config, root)
		return string(config), err
	})
	// Output:
	// rank 0: {"epochs": 10}
	// rank 1: {"epochs": 10}
	// rank 2: {"epochs": 10}
}

func ExampleGroup_Barrier() {
	var arrived atomic.Int32
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		arrived.Add(1)
		err := g.Barrier(ctx)
		return arrived.Load(), err
	})
	// Output:
	// rank 0: 3
	// rank 1: 3
	// rank 2: 3
}

func ExampleSend() {
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == 0 {
			return "sent", allreduce.Send(ctx, g, []int{1, 2, 3}, 1)
		}
		x := make([]int, 3)
		err := allreduce.Recv(ctx, g, x, 0)
		return x, err
	})
	// Output:
	// rank 0: sent
	// rank 1: [1 2 3]
}

// Recv needs the exact length of the message. If the receiver does not know it, send it first.
func ExampleRecv() {
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == 0 {
			message := []byte("hello")
			if err := allreduce.Send(ctx, g, []int{len(message)}, 1); err != nil {
				return nil, err
			}
			return "sent", allreduce.Send(ctx, g, message, 1)
		}
		length := make([]int, 1)
		if err := allreduce.Recv(ctx, g, length, 0); err != nil {
			return nil, err
		}
		message := make([]byte, length[0])
		err := allreduce.Recv(ctx, g, message, 0)
		return string(message), err
	})
	// Output:
	// rank 0: sent
	// rank 1: hello
}

// Every rank sends to its successor in a ring. Separate calls to Send and Recv could deadlock.
func ExampleBatch() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		next, previous := (g.Rank()+1)%g.Size(), (g.Rank()+g.Size()-1)%g.Size()
		src, dst := []int{10 * g.Rank()}, make([]int, 1)
		err := g.Do(ctx, allreduce.Batch(
			allreduce.SendRequest(src, next),
			allreduce.RecvRequest(dst, previous),
		))
		return dst, err
	})
	// Output:
	// rank 0: [20]
	// rank 1: [0]
	// rank 2: [10]
}

func ExampleGroup_Start() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		x := []int{1, g.Rank()}
		work, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
		if err != nil {
			return nil, err
		}
		// Computation that does not access x can run here.
		err = work.Wait(ctx)
		return x, err
	})
	// Output:
	// rank 0: [3 3]
	// rank 1: [3 3]
	// rank 2: [3 3]
}

func ExampleGroup_Prepare() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		x := make([]int, 1)
		p, err := g.Prepare(allreduce.AllReduceRequest(x, x, reduce.Sum))
		if err != nil {
			return nil, err
		}
		defer p.Close()

		var sums []int
		for step := range 3 {
			x[0] = step + g.Rank()
			if err := p.Run(ctx); err != nil {
				return nil, err
			}
			sums = append(sums, x[0])
		}
		return sums, nil
	})
	// Output:
	// rank 0: [3 6 9]
	// rank 1: [3 6 9]
	// rank 2: [3 6 9]
}

func ExampleAlloc() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		x, err := allreduce.Alloc[float32](g, 1<<16)
		if err != nil {
			return nil, err
		}
		defer allreduce.Free(g, x)

		for i := range x {
			x[i] = float32(i)
		}
		err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
		return fmt.Sprint(x[:4]), err // x itself must not be used after Free
	})
	// Output:
	// rank 0: [0 3 6 9]
	// rank 1: [0 3 6 9]
	// rank 2: [0 3 6 9]
}

// The even ranks and the odd ranks form separate groups.
func ExampleGroup_Split() {
	onRanks(4, func(ctx context.Context, g *allreduce.Group) (any, error) {
		half, err := g.Split(ctx, g.Rank()%2, g.Rank())
		if err != nil {
			return nil, err
		}
		defer half.Close()

		members := make([]int, half.Size())
		err = allreduce.AllGather(ctx, half, members, []int{g.Rank()})
		return fmt.Sprintf("rank %d in %v", half.Rank(), members), err
	})
	// Output:
	// rank 0: rank 0 in [0 2]
	// rank 1: rank 0 in [1 3]
	// rank 2: rank 1 in [0 2]
	// rank 3: rank 1 in [1 3]
}

// Rank 1 aborts the group and exits. The other ranks continue in a smaller group.
func ExampleGroup_Shrink() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == 1 {
			g.Abort(errors.New("disk failure"))
			return "exited", nil
		}
		var failure *allreduce.RankError
		if err := g.Barrier(ctx); !errors.As(err, &failure) {
			return nil, err
		}
		survivors, err := g.Shrink(ctx)
		if err != nil {
			return nil, err
		}
		defer survivors.Close()

		members := make([]int, survivors.Size())
		err = allreduce.AllGather(ctx, survivors, members, []int{g.Rank()})
		return fmt.Sprintf("rank %d failed, continuing with %v", failure.Rank, members), err
	})
	// Output:
	// rank 0: rank 1 failed, continuing with [0 2]
	// rank 1: exited
	// rank 2: rank 1 failed, continuing with [0 2]
}
