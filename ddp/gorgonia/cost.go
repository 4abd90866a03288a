package gorgonia

import (
	"slices"

	gg "gorgonia.org/gorgonia"
)

// costsOf returns the nodes that are differentiated in the graphs of the weights. Gorgonia does not pass
// them to a solver.
func costsOf(weights gg.Nodes) (costs gg.Nodes) {
	seen := map[*gg.ExprGraph]bool{}
	for _, w := range weights {
		g := w.Graph()
		if seen[g] {
			continue
		}
		seen[g] = true

		if w.Deriv() != nil {
			costs = append(costs, symbolicCosts(g)...)
		} else {
			costs = append(costs, g.Roots()...) // a LispMachine differentiates these
		}
	}
	return costs
}

// symbolicCosts returns the nodes that were passed to [gg.Grad] as costs.
//
// Backpropagation starts by making the constant 1 the derivative of the cost. If the cost is a sum, that
// same node is also the derivative of its terms. They are told apart by being operands of another candidate.
func symbolicCosts(g *gg.ExprGraph) (costs gg.Nodes) {
	for _, n := range g.AllNodes() {
		if !isConstantOne(n) {
			continue
		}

		candidates := n.DerivOf()
		for _, c := range candidates {
			isTerm := slices.ContainsFunc(candidates, func(sum *gg.Node) bool { return g.HasEdgeFromTo(sum.ID(), c.ID()) })
			if !isTerm {
				costs = append(costs, c)
			}
		}
	}
	return costs
}

func isConstantOne(n *gg.Node) bool {
	if n.Op() == nil || n.Op().Arity() != 0 {
		return false
	}
	x, ok := scalarOf(n.Value())
	return ok && x == 1
}

// scalarOf returns the number in v. ok is false unless v is a floating-point scalar.
func scalarOf(v gg.Value) (x float64, ok bool) {
	if v == nil || !v.Shape().IsScalar() {
		return 0, false
	}

	switch data := v.Data().(type) {
	case float32:
		return float64(data), true
	case float64:
		return data, true
	default:
		return 0, false
	}
}
