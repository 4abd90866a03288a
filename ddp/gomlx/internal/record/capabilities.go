package record

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gomlx/compute"
)

// Records reports whether a [Function] accepts the operation with the given name.
func Records(name string) bool { return slices.Contains(operations, name) }

// Restrict returns the capabilities of a [Builder] whose inner builder has the capabilities c. It removes the
// operations that a Function cannot record. Declining them when they are called would not be enough, because
// GoMLX has no fallback for some operations if the backend lists them.
func Restrict(c compute.Capabilities) compute.Capabilities {
	c = c.Clone()
	maps.DeleteFunc(c.Operations, func(op compute.OpType, _ bool) bool { return !Records(op.String()) })

	// Do not let GoMLX turn variables into constants. A recorded Value belongs to one graph and cannot be shared,
	// so each graph would hold its own copy of the variables.
	c.SharedConstants = false
	c.PreferConstantsForVariables = false
	return c
}

// decline returns the error for an operation that a Function cannot record. It wraps compute.ErrNotImplemented,
// which makes GoMLX build the operation from simpler ones if it can.
func decline(op compute.OpType) error {
	return fmt.Errorf("ddp/gomlx: %v in the graph of a trainer: %w; use other operations or a newer ddp/gomlx",
		op, compute.ErrNotImplemented)
}
