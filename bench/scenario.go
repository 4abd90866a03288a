package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// This file implements the operations for which [Operation.IsScenario] is true. Its constants and
// formulas are those of peers/protocol.h.

const (
	// streamLength is the number of messages in an iteration of "stream".
	streamLength = 16

	// listenerTag is that of the receive in "listener", which no message matches.
	listenerTag = 7

	// "inflight" starts as many calls as it takes to reach inFlightBytes, within these limits.
	minInFlight   = 2
	maxInFlight   = 64
	inFlightBytes = 16 << 20

	// "varying" cycles through at most maxVaryingLengths lengths. The stride spreads
	// even a few calls over that range.
	maxVaryingLengths = 8192
	varyingStride     = 5063
)

func bindPingPong(c *call) { bindPairs(c, 1, c.count) }

func bindStream(c *call) { bindPairs(c, streamLength, min(c.count, 1)) }

// bindPairs makes each even rank send its input to the next rank the given number of times. That rank
// then replies with the first replyCount elements of its own input.
func bindPairs(c *call, messages, replyCount int) {
	partner := c.rank ^ 1
	if partner == c.ranks { // the last of an odd number of ranks
		c.output = c.output.Slice(0, 0)
		c.do = doNothing
		return
	}

	replyLen := replyCount * c.typ.Size()
	var message, reply step
	if c.rank < partner {
		c.output = c.output.Slice(0, replyLen)
		message = c.binder.send(c.input.Memory, partner)
		reply = c.binder.recv(c.output.Memory, partner)
	} else {
		message = c.binder.recv(c.output.Memory, partner)
		reply = c.binder.send(c.input.Memory.Slice(0, replyLen), partner)
	}

	c.want = []span{{length: c.output.Len(), origin: partner}}
	c.do = func(ctx context.Context) error {
		for range messages {
			if err := message(ctx); err != nil {
				return err
			}
		}
		return reply(ctx)
	}
}

// bindListener makes round trips while a started receive from the partner waits for another tag.
func bindListener(c *call) {
	bindPingPong(c)
	partner := c.rank ^ 1
	if partner == c.ranks {
		return
	}

	c.setUp = func(ctx context.Context) error {
		listener, err := c.group.Start(ctx, allreduce.RecvUpToRequest[byte](nil, partner, listenerTag))
		if err != nil {
			return err
		}
		c.tearDown = func() error {
			listener.Cancel() // has no effect if the group has failed, which an iteration reports
			return nil
		}
		return nil
	}
}

// bindAcrossRecv starts an AllReduce on all ranks. Each even rank waits for it only after it has received an empty
// message, which the next rank sends only after its own wait.
func bindAcrossRecv(c *call) {
	partner := c.rank ^ 1
	before, after := doNothing, doNothing
	switch {
	case partner == c.ranks: // the last of an odd number of ranks
	case c.rank < partner:
		before = c.binder.recv(mem.Memory{}, partner)
	default:
		after = c.binder.send(mem.Memory{}, partner)
	}

	c.do = func(ctx context.Context) error {
		work, err := c.group.Start(ctx, c.request)
		if err != nil {
			return err
		}
		if err := before(ctx); err != nil {
			return err
		}
		if err := work.Wait(ctx); err != nil {
			return err
		}
		return after(ctx)
	}
}

// bindTwoGroups starts an AllReduce on the group and another on a copy of it. Odd ranks wait for them in reverse order.
func bindTwoGroups(c *call) {
	requests := c.tensorRequests()
	var second *allreduce.Group
	c.setUp = func(ctx context.Context) (err error) {
		second, err = c.group.Split(ctx, 0, c.rank)
		c.tearDown = second.Close
		return err
	}

	c.do = func(ctx context.Context) error {
		a, err := c.group.Start(ctx, requests[0])
		if err != nil {
			return err
		}
		b, err := second.Start(ctx, requests[1])
		if err != nil {
			return err
		}

		if c.rank%2 == 1 {
			a, b = b, a
		}
		return errors.Join(a.Wait(ctx), b.Wait(ctx))
	}
}

// bindStartAndWait starts the AllReduce of every tensor and then waits for all of them.
func bindStartAndWait(c *call) {
	group := c.group
	requests := c.tensorRequests()
	works := make([]*allreduce.Work, len(requests))

	c.do = func(ctx context.Context) error {
		for i := range requests {
			work, err := group.Start(ctx, requests[i])
			if err != nil {
				return err
			}
			works[i] = work
		}
		for _, work := range works {
			if err := work.Wait(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}

func inFlightTensors(p *point) []int {
	lengths := slices.Repeat([]int{p.count}, minInFlight)
	for len(lengths) < maxInFlight && len(lengths)*p.size() < inFlightBytes {
		lengths = append(lengths, p.count)
	}
	return lengths
}

// bindVarying reduces a different prefix of the array in each iteration, starting with all of it.
func bindVarying(c *call) {
	reducePrefix := c.binder.allReducePrefix(c.request)
	count, elem := c.count, c.typ.Size()
	lengths := varyingLengths(c.point)
	result := &c.want[0]

	omitted := 0
	c.do = func(ctx context.Context) error {
		n := count - omitted
		omitted = (omitted + varyingStride) % lengths
		result.length = n * elem // validation covers only what this call writes
		return reducePrefix(ctx, n)
	}
}

// varyingLengths returns the number of lengths in the cycle of "varying". All exceed half of p.count.
func varyingLengths(p *point) int {
	upperHalf := max((p.count+1)/2, 1)
	return min(upperHalf, maxVaryingLengths)
}

// meanVaryingSize returns the mean size of the calls of "varying".
func meanVaryingSize(p *point) int {
	mostOmitted := (varyingLengths(p) - 1) * p.typ.Size()
	return p.size() - mostOmitted/2
}

// bindEachTensor reduces the tensors one after another with blocking calls.
func bindEachTensor(c *call) {
	var steps []step
	for _, r := range c.tensorRequests() {
		steps = append(steps, c.binder.collective(r))
	}

	c.do = func(ctx context.Context) error {
		for _, reduceTensor := range steps {
			if err := reduceTensor(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}

// resNet50 returns the lengths of the parameter tensors of ResNet-50 (He et al., 2015).
func resNet50() []int {
	const colors, classes = 3, 1000
	var lengths []int
	// Each convolution is followed by the scale and bias of a batch normalization.
	addConvolution := func(in, out, kernel int) { lengths = append(lengths, in*out*kernel*kernel, out, out) }

	channels := 64
	addConvolution(colors, channels, 7)

	for stage, blocks := range []int{3, 4, 6, 3} {
		width := 64 << stage
		for block := range blocks {
			addConvolution(channels, width, 1)
			addConvolution(width, width, 3)
			addConvolution(width, 4*width, 1)
			if block == 0 { // the shortcut changes the number of channels
				addConvolution(channels, 4*width, 1)
			}
			channels = 4 * width
		}
	}

	// The weights and the bias of the fully connected layer.
	return append(lengths, channels*classes, classes)
}

// prescaledByTwo returns the operator of "prescaled". The checker relies on the factor.
func prescaledByTwo(t reduce.Type, op reduce.Op) (reduce.Op, error) {
	scaled := op.Prescale(2)
	if !scaled.Supports(t) {
		return reduce.Op{}, errors.New("only sum and avg of floating-point or complex numbers can be prescaled")
	}
	return scaled, nil
}

// userDefinedSum returns the operator of "userop".
func userDefinedSum(t reduce.Type, op reduce.Op) (reduce.Op, error) {
	if op.Base() != reduce.Sum {
		return reduce.Op{}, errors.New("the user-defined operator is a sum")
	}
	if op != reduce.Sum {
		return reduce.Op{}, errors.New("the user-defined operator can be neither narrow nor quantized")
	}
	userSum, ok := userDefinedSums[t]
	if !ok {
		return reduce.Op{}, fmt.Errorf("the user-defined operator does not support %v", t)
	}
	return userSum, nil
}

// userDefinedSums holds scalar loops, like the operator of peers/mpi.c.
var userDefinedSums = map[reduce.Type]reduce.Op{
	reduce.Int8:       reduce.Func("add", true, add[int8]),
	reduce.Uint8:      reduce.Func("add", true, add[uint8]),
	reduce.Int16:      reduce.Func("add", true, add[int16]),
	reduce.Uint16:     reduce.Func("add", true, add[uint16]),
	reduce.Int32:      reduce.Func("add", true, add[int32]),
	reduce.Uint32:     reduce.Func("add", true, add[uint32]),
	reduce.Int64:      reduce.Func("add", true, add[int64]),
	reduce.Uint64:     reduce.Func("add", true, add[uint64]),
	reduce.F16:        reduce.Func("add", true, addFloat16),
	reduce.BF16:       reduce.Func("add", true, addBFloat16),
	reduce.Float32:    reduce.Func("add", true, add[float32]),
	reduce.Float64:    reduce.Func("add", true, add[float64]),
	reduce.Complex64:  reduce.Func("add", true, add[complex64]),
	reduce.Complex128: reduce.Func("add", true, add[complex128]),
}

type number interface {
	int8 | uint8 | int16 | uint16 | int32 | uint32 | int64 | uint64 | float32 | float64 | complex64 | complex128
}

func add[T number](in, inout []T) {
	inout = inout[:len(in)] // eliminates the bounds check
	for i, x := range in {
		inout[i] += x
	}
}

func addFloat16(in, inout []reduce.Float16) {
	for i, x := range in {
		inout[i] = reduce.NewFloat16(inout[i].Float32() + x.Float32())
	}
}

func addBFloat16(in, inout []reduce.BFloat16) {
	for i, x := range in {
		inout[i] = reduce.NewBFloat16(inout[i].Float32() + x.Float32())
	}
}
