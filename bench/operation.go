package bench

import (
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/report/busbw"
	"github.com/ringo-ccl/ringo/reduce"
)

// Operation is the name of something that can be measured, such as "allgatherv" or "pingpong".
// [Operations] lists the valid names, and docs/guides/benchmarking.md describes them.
type Operation string

const (
	// AllReduce is the operation that arbench measures by default.
	AllReduce Operation = "allreduce"
	// Barrier is the only operation that moves no data.
	Barrier Operation = "barrier"
)

// A definition is an entry in the table of operations.
type definition struct {
	name Operation
	// collective is the collective that the operation calls. It determines the shapes of the buffers,
	// the expected result and the bus bandwidth. It is 0 for a barrier and for sends and receives.
	collective schedule.Collective
	// bind sets the function that performs one iteration.
	bind func(*call)
	// note is printed above the operation's rows.
	note string

	scenario     bool // see [Operation.IsScenario]
	unevenBlocks bool // the blocks have different lengths, as in AllGatherV
	paired       bool // rank 2i communicates with rank 2i+1 only
	rewrites     bool // the input is rewritten before each iteration, even without Config.Rewrite
	fixedCount   int  // if not 0, the number of elements, which replaces the configured sizes

	// The following functions are nil unless the operation deviates from a single plain call.

	// tensors returns the lengths of the arrays that one iteration reduces. They are consecutive in
	// the buffers.
	tensors func(*point) []int
	// payload returns the number of bytes from which the bandwidth is computed.
	payload func(*point) int
	// operator returns the operator to pass to the library in place of the configured one.
	operator func(reduce.Type, reduce.Op) (reduce.Op, error)
}

// definitions is the table of operations. Where peers/protocol.h has an operation of the same name,
// the two must do the same work.
var definitions = slices.Concat(collectiveDefinitions(), unevenDefinitions(), []*definition{
	{
		name: "sendrecv",
		bind: bindSendRecv,
		note: "Each rank sends to the next one and receives from the previous one. busbw = algbw.",
	},
	{
		name:     "pingpong",
		bind:     bindPingPong,
		scenario: true,
		paired:   true,
		payload:  func(p *point) int { return 2 * p.size() },
		note:     "A round trip between ranks 2i and 2i+1. busbw = algbw = 2 x size / time.",
	},
	{
		name:     "stream",
		bind:     bindStream,
		scenario: true,
		paired:   true,
		payload:  func(p *point) int { return streamLength * p.size() },
		note:     "16 sends from rank 2i to rank 2i+1, and a reply of one element. busbw = algbw = 16 x size / time.",
	},
	{
		name:     "listener",
		bind:     bindListener,
		scenario: true,
		paired:   true,
		payload:  func(p *point) int { return 2 * p.size() },
		note:     "Like pingpong, while each rank has started a receive with another tag.",
	},
	{
		name:       "startwait",
		collective: schedule.AllReduce,
		bind:       bindStartAndWait,
		scenario:   true,
		note:       "An allreduce that is started and then waited for.",
	},
	{
		name:       "inflight",
		collective: schedule.AllReduce,
		bind:       bindStartAndWait,
		scenario:   true,
		tensors:    inFlightTensors,
		payload:    (*point).bufferLen,
		note:       "2 to 64 allreduces of each size, started before the first wait. algbw counts all of them.",
	},
	{
		name:       "acrossrecv",
		collective: schedule.AllReduce,
		bind:       bindAcrossRecv,
		scenario:   true,
		paired:     true,
		note:       "A started allreduce, which rank 2i+1 completes before it sends the message for which rank 2i waits.",
	},
	{
		name:       "twogroups",
		collective: schedule.AllReduce,
		bind:       bindTwoGroups,
		scenario:   true,
		tensors:    func(p *point) []int { return []int{p.count, p.count} },
		payload:    (*point).bufferLen,
		note:       "A started allreduce on each of two groups, for which even and odd ranks wait in opposite orders. algbw counts both.",
	},
	{
		name:       "varying",
		collective: schedule.AllReduce,
		bind:       bindVarying,
		scenario:   true,
		payload:    meanVaryingSize,
		note:       "An allreduce whose length changes on every call. algbw counts the mean length.",
	},
	{
		name:       "userop",
		collective: schedule.AllReduce,
		bind:       bindCollective,
		scenario:   true,
		operator:   userDefinedSum,
		note:       "An allreduce with a user-defined scalar sum.",
	},
	{
		name:       "prescaled",
		collective: schedule.AllReduce,
		bind:       bindCollective,
		scenario:   true,
		operator:   prescaledByTwo,
		note:       "An allreduce of twice the input.",
	},
	{
		name:       "training",
		collective: schedule.AllReduce,
		bind:       bindEachTensor,
		scenario:   true,
		rewrites:   true,
		fixedCount: sum(resNet50()),
		tensors:    func(*point) []int { return resNet50() },
		note:       "An allreduce of each of ResNet-50's 161 gradient tensors. The size is their total.",
	},
	{
		name:       "gradients",
		collective: schedule.AllReduce,
		bind:       bindStartAndWait,
		scenario:   true,
		rewrites:   true,
		fixedCount: sum(resNet50()),
		tensors:    func(*point) []int { return resNet50() },
		note:       "Allreduces of ResNet-50's 161 gradient tensors, started before the first wait. The size is their total.",
	},
	{
		name:       "fused",
		collective: schedule.AllReduce,
		bind:       bindCollective,
		scenario:   true,
		rewrites:   true,
		fixedCount: sum(resNet50()),
		note:       "One allreduce of all of ResNet-50's gradients.",
	},
})

// collectiveDefinitions derives an entry from each collective of the library, so that a new one can
// be measured without a change to this package. The barrier comes last.
func collectiveDefinitions() []*definition {
	var list []*definition
	for _, c := range schedule.Collectives() {
		list = append(list, &definition{name: Operation(c.String()), collective: c, bind: bindCollective})
	}
	return append(list, &definition{name: Barrier, bind: bindBarrier})
}

// unevenDefinitions derives the variable-count form of each collective that has blocks.
func unevenDefinitions() []*definition {
	var list []*definition
	for _, c := range schedule.Collectives() {
		if !c.HasBlocks() {
			continue
		}
		list = append(list, &definition{
			name:         Operation(c.String() + "v"),
			collective:   c,
			bind:         bindCollective,
			unevenBlocks: true,
			payload:      meanUnevenSize,
			note:         "Each block has 50 to 100% of count elements. algbw counts their actual lengths.",
		})
	}
	return list
}

// isPointToPoint reports whether the operation consists of sends and receives.
func (d *definition) isPointToPoint() bool {
	return d.collective == 0 && d.name != Barrier
}

// hasInPlaceVariant reports whether the input and the output can share a buffer.
func (d *definition) hasInPlaceVariant() bool {
	return !d.isPointToPoint() && !d.collective.HasPairBlocks()
}

// libraryOperator returns the operator that the operation passes to the library if op is configured,
// or an error if the operation is not defined for op and t.
func (d *definition) libraryOperator(t reduce.Type, op reduce.Op) (reduce.Op, error) {
	if !op.Supports(t) {
		return reduce.Op{}, fmt.Errorf("operator %v is not defined for %v", op, t)
	}
	if d.operator == nil {
		return op, nil
	}
	return d.operator(t, op)
}

// Operations returns all operations.
func Operations() []Operation { return namesOf(definitions) }

// Collectives returns the collectives of the library, with equal blocks, and [Barrier].
func Collectives() []Operation { return namesOf(collectiveDefinitions()) }

func namesOf(list []*definition) []Operation {
	names := make([]Operation, len(list))
	for i, d := range list {
		names[i] = d.name
	}
	return names
}

// parseOperation returns the operation with the given name, such as "allreduce".
func parseOperation(name string) (Operation, error) {
	if !slices.Contains(Operations(), Operation(name)) {
		return "", fmt.Errorf("bench: unknown operation %q", name)
	}
	return Operation(name), nil
}

// definition returns the table entry of o, or an empty one if o is unknown.
func (o Operation) definition() *definition {
	for _, d := range definitions {
		if d.name == o {
			return d
		}
	}
	return &definition{name: o}
}

// Collective returns the collective that o calls, or 0 for a barrier and for sends and receives.
func (o Operation) Collective() allreduce.Collective {
	return allreduce.Collective(o.definition().collective)
}

// IsPointToPoint reports whether o consists of sends and receives.
func (o Operation) IsPointToPoint() bool { return o.definition().isPointToPoint() }

// IsScenario reports whether o is a way in which applications use the library, such as several calls
// in flight, rather than one plain call. Scenarios never use persistent requests.
func (o Operation) IsScenario() bool { return o.definition().scenario }

// Sized reports whether o takes a message size.
func (o Operation) Sized() bool {
	return o != Barrier && o.definition().fixedCount == 0
}

// Payload returns the bytes of one iteration of o from which its algorithm bandwidth is computed, for a
// message of size bytes with elements of type t. ranks must be positive and t valid.
func (o Operation) Payload(ranks int, t reduce.Type, size int) int {
	return new(Config).newPoint(o, ranks, t, reduce.Op{}, size).payloadBytes
}

// CheckRanks returns an error if o cannot run on the given number of ranks.
func (o Operation) CheckRanks(ranks int) error {
	if o.definition().paired && ranks < 2 {
		return fmt.Errorf("%s requires at least 2 ranks", o)
	}
	return nil
}

// CheckOperator returns an error if o reduces and is not defined for op and elements of type t.
func (o Operation) CheckOperator(t reduce.Type, op reduce.Op) error {
	if !o.definition().collective.Reduces() {
		return nil
	}
	_, err := o.definition().libraryOperator(t, op)
	return err
}

// BusFactor returns busbw/algbw for o on P ranks, as defined in doc/PERFORMANCE.md of nccl-tests.
// It is the minimum traffic on the busiest link relative to the message size:
//
//	AllReduce                                            2(P-1)/P
//	ReduceScatter, AllGather, AllToAll, Gather, Scatter  (P-1)/P
//	Broadcast, Reduce, Scan, sends and receives          1
//
// nccl-tests has no Scan; its factor is 1 because a rank's entire result depends on other ranks.
// Variable-count forms and scenarios have the factor of the collective that they call. BusFactor
// returns NaN for a single rank and for Barrier.
func (o Operation) BusFactor(ranks int) float64 {
	switch {
	case ranks < 2 || o == Barrier:
		return math.NaN()
	case o.IsPointToPoint():
		return 1
	}
	return busbw.Factor(o.definition().collective, ranks)
}
