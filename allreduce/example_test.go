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
// on each, closes the group, and prints each rank's result or first error.
func Example() {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		log.Fatal(err)
	}

	gradient := []float32{1, 2, 3}
	if err := allreduce.AllReduce(ctx, g, gradient, reduce.Avg); err != nil {
		log.Fatal(err)
	}
	fmt.Println(g.Size(), gradient)

	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
	// Output: 1 [1 2 3]
}

// Every rank gets the element-wise sum: 1+1+1 and 0+1+2.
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
	const commutative = true
	maxLoc := reduce.Func("maxloc", commutative, func(in, inout []located) {
		for i, candidate := range in {
			best := inout[i]
			winsTie := candidate.Value == best.Value && candidate.Rank < best.Rank
			if candidate.Value > best.Value || winsTie {
				inout[i] = candidate
			}
		}
	})

	scores := []float64{0.5, 0.9, 0.7} // by rank
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		x := []located{{Value: scores[g.Rank()], Rank: g.Rank()}}
		err := allreduce.AllReduce(ctx, g, x, maxLoc)
		return x[0], err
	})
	// Output:
	// rank 0: {0.9 1}
	// rank 1: {0.9 1}
	// rank 2: {0.9 1}
}

// The average goes to dst, and src keeps its values.
func ExampleAllReduceTo() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := []float32{float32(g.Rank()), 10}
		dst := make([]float32, len(src))
		err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Avg)
		return fmt.Sprintf("src %v, dst %v", src, dst), err
	})
	// Output:
	// rank 0: src [0 10], dst [1 10]
	// rank 1: src [1 10], dst [1 10]
	// rank 2: src [2 10], dst [1 10]
}

// Only the root gets the result, so the other ranks need no dst.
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

// The sum is [3 6 9 12 15 18], and each rank gets a third of it.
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

// The sum is [3 6 9 12 15 18], and rank r gets counts[r] of its elements.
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

// Each rank gets the sum of the inputs up to its own: 1, 1+2 and 1+2+3.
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

// Every rank gets the inputs of all ranks, in rank order.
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

// The values may be encoded in any way, and may be empty.
func ExampleAllGatherBytes() {
	inputs := []string{"one", "", "three"} // by rank
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		values, err := allreduce.AllGatherBytes(ctx, g, []byte(inputs[g.Rank()]))
		return fmt.Sprintf("%q", values), err
	})
	// Output:
	// rank 0: ["one" "" "three"]
	// rank 1: ["one" "" "three"]
	// rank 2: ["one" "" "three"]
}

// Each rank knows only its own length, so the ranks gather the counts first.
func ExampleAllGatherV() {
	inputs := [][]int{{1}, {2, 3}, {4, 5, 6}} // by rank
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := inputs[g.Rank()]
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

// The root gets the inputs of all ranks, in rank order.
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

// The root gets counts[r] elements from rank r.
func ExampleGatherV() {
	inputs := [][]int{{1}, {2, 3}, {4, 5, 6}} // by rank
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		const root = 0
		var dst []int
		if g.Rank() == root {
			dst = make([]int, 6)
		}

		counts := []int{1, 2, 3} // required on all ranks
		src := inputs[g.Rank()]
		err := allreduce.GatherV(ctx, g, dst, src, counts, root)
		return dst, err
	})
	// Output:
	// rank 0: [1 2 3 4 5 6]
	// rank 1: []
	// rank 2: []
}

// Each rank gets a third of the root's input.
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

// Rank r gets counts[r] elements of the root's input.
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
	matrix := [][]int{
		{1, 2, 3},
		{4, 5, 6},
		{7, 8, 9},
	}
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		src := matrix[g.Rank()]
		dst := make([]int, len(src))
		err := allreduce.AllToAll(ctx, g, dst, src)
		return dst, err
	})
	// Output:
	// rank 0: [1 4 7]
	// rank 1: [2 5 8]
	// rank 2: [3 6 9]
}

// Each rank knows only how much it sends to each peer. An AllToAll of the send counts yields the
// receive counts.
func ExampleAllToAllV() {
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		var src, sendCounts []int
		switch g.Rank() {
		case 0:
			src = []int{1, 2, 3}
			sendCounts = []int{1, 2} // [1] to rank 0 and [2 3] to rank 1
		case 1:
			src = []int{4, 5, 6, 7}
			sendCounts = []int{3, 1} // [4 5 6] to rank 0 and [7] to rank 1
		}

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

// The root's x replaces that of the other ranks.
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

// Only the root needs a src. Every rank, including the root, gets a copy in dst.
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

// Unlike with Broadcast, the other ranks need not know the length.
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

// After the barrier, every rank sees that all three have arrived.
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

// Rank 0 sends three elements to rank 1.
func ExampleSend() {
	const sender, receiver = 0, 1
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == sender {
			err := allreduce.Send(ctx, g, []int{1, 2, 3}, receiver)
			return "sent", err
		}

		x := make([]int, 3)
		err := allreduce.Recv(ctx, g, x, sender)
		return x, err
	})
	// Output:
	// rank 0: sent
	// rank 1: [1 2 3]
}

// The buffer may be longer than the message. The status tells what has arrived.
func ExampleRecvUpTo() {
	const sender, receiver, tag = 0, 1, 7
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == sender {
			err := allreduce.SendTagged(ctx, g, []int{1, 2, 3}, receiver, tag)
			return "sent", err
		}

		x := make([]int, 100)
		status, err := allreduce.RecvUpTo(ctx, g, x, allreduce.AnySource, allreduce.AnyTag)
		return fmt.Sprintf("%v from rank %d with tag %d", x[:status.Count], status.Source, status.Tag), err
	})
	// Output:
	// rank 0: sent
	// rank 1: [1 2 3] from rank 0 with tag 7
}

func ExampleRecvNew() {
	const sender, receiver = 0, 1
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == sender {
			err := allreduce.Send(ctx, g, []byte("hello"), receiver)
			return "sent", err
		}

		const maxCount = 1 << 20
		message, _, err := allreduce.RecvNew[byte](ctx, g, maxCount, sender, allreduce.AnyTag)
		return string(message), err
	})
	// Output:
	// rank 0: sent
	// rank 1: hello
}

// A probe lets the receiver choose the element type by the tag.
func ExampleGroup_Probe() {
	const sender, receiver = 0, 1
	const numbersTag, textTag = 1, 2
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == sender {
			err := allreduce.SendTagged(ctx, g, []float64{0.5, 1.5}, receiver, numbersTag)
			return "sent", err
		}

		status, err := g.Probe(ctx, sender, allreduce.AnyTag)
		if err != nil {
			return nil, err
		}
		if status.Tag == textTag {
			text := make([]byte, status.Count)
			_, err = allreduce.RecvUpTo(ctx, g, text, sender, textTag)
			return string(text), err
		}

		numbers := make([]float64, status.Count)
		_, err = allreduce.RecvUpTo(ctx, g, numbers, sender, numbersTag)
		return numbers, err
	})
	// Output:
	// rank 0: sent
	// rank 1: [0.5 1.5]
}

// Each rank listens for a request to stop, which never comes.
func ExampleWork_Cancel() {
	const stopTag = 1
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		stop, err := g.Start(ctx, allreduce.RecvUpToRequest[byte](nil, allreduce.AnySource, stopTag))
		if err != nil {
			return nil, err
		}

		// The job runs here, and checks stop.Done() between its steps.

		stop.Cancel()
		withdrawn := errors.Is(stop.Wait(ctx), allreduce.ErrWithdrawn)
		err = g.Barrier(ctx) // the group remains usable
		return fmt.Sprint("withdrawn: ", withdrawn), err
	})
	// Output:
	// rank 0: withdrawn: true
	// rank 1: withdrawn: true
}

// Every rank sends to its successor in a ring. Separate calls to Send and Recv could deadlock.
func ExampleBatch() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		next := (g.Rank() + 1) % g.Size()
		previous := (g.Rank() + g.Size() - 1) % g.Size()

		src := []int{10 * g.Rank()}
		dst := make([]int, 1)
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

// Start lets a collective overlap with computation.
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

// A training loop prepares its AllReduce once. Each run uses the current contents of x.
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

// The ranks of a host read memory from Alloc directly, without copying it.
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
		color := g.Rank() % 2 // selects the subgroup
		key := g.Rank()       // orders the ranks within it
		half, err := g.Split(ctx, color, key)
		if err != nil {
			return nil, err
		}

		members := make([]int, half.Size())
		err = allreduce.AllGather(ctx, half, members, []int{g.Rank()})
		return fmt.Sprintf("rank %d in %v", half.Rank(), members), errors.Join(err, half.Close())
	})
	// Output:
	// rank 0: rank 0 in [0 2]
	// rank 1: rank 0 in [1 3]
	// rank 2: rank 1 in [0 2]
	// rank 3: rank 1 in [1 3]
}

// Rank 1 aborts the group and exits. The other ranks continue in a smaller group.
func ExampleGroup_Recover() {
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == 1 {
			err := errors.New("disk failure")
			g.Abort(err)
			return nil, err
		}

		// The failure reaches the other ranks as the error of their next operation.
		err := g.Barrier(ctx)
		var failure *allreduce.RankError
		if !errors.As(err, &failure) {
			return nil, err
		}

		survivors, err := g.Recover(ctx, err)
		if err != nil {
			return nil, err
		}

		members := make([]int, survivors.Size())
		err = allreduce.AllGather(ctx, survivors, members, []int{g.Rank()})
		return fmt.Sprintf("rank %d failed, continuing with %v", failure.Rank, members), errors.Join(err, survivors.Close())
	})
	// Output:
	// rank 0: rank 1 failed, continuing with [0 2]
	// rank 1: disk failure
	// rank 2: rank 1 failed, continuing with [0 2]
}
