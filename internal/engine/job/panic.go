package job

import (
	"fmt"

	"github.com/ringo-ccl/ringo/reduce"
)

// RecoveredError converts a value recovered from a kernel's panic to an error. The error is a
// [*reduce.PanicError] if a user-defined operator panicked.
func RecoveredError(v any) error {
	switch v := v.(type) {
	case *reduce.PanicError:
		return v
	case error:
		return fmt.Errorf("reduce: kernel panicked: %w", v)
	}
	return fmt.Errorf("reduce: kernel panicked: %v", v)
}
