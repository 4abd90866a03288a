package intranode

import (
	"math"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// In a prescaled reduction, each rank publishes its factor in its header. The rank that reduces a chunk
// scales the inputs as it reads them, so they take the same path as those of a plain reduction.

// factorWord is the index of the factor in header.data, after the handles.
const factorWord = 5

func (hdr *header) setFactor(factor float64) { hdr.data[factorWord] = math.Float64bits(factor) }

func (hdr *header) factor() float64 { return math.Float64frombits(hdr.data[factorWord]) }

// prescaleSource replaces this rank's input, which satisfies IsSmall, with a scaled copy.
func (n *Node) prescaleSource() {
	w, scaled := n.op.Wire, n.scaled[:len(n.op.source)]
	reduce.Convert(scaled, w.To, n.op.source, w.From, w.Prescale)
	n.op.source = scaled
}

// reduceScaled sets dst to the finished reduction of the operands, which are in local rank order.
func (n *Node) reduceScaled(dst mem.Memory) error {
	n.factors = n.factors[:0]
	for i := range n.op.operands {
		n.factors = append(n.factors, n.segments[i].headers[n.counters.headers&1].factor())
	}
	w := n.op.Wire
	return n.op.queue.ReduceScaled(w.Job.Reducer, w.From, dst, n.factors, n.op.operands...)
}
