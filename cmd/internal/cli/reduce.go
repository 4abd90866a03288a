package cli

import (
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/reduce"
)

// ElementType returns the built-in type with the given name, such as "float16".
func ElementType(name string) (reduce.Type, error) { return byName("type", reduce.Types(), name) }

// Operator returns the built-in operator with the given name, such as "sum".
func Operator(name string) (reduce.Op, error) { return byName("operator", reduce.Ops(), name) }

func byName[T fmt.Stringer](noun string, values []T, name string) (T, error) {
	var names []string
	for _, v := range values {
		if v.String() == name {
			return v, nil
		}
		names = append(names, v.String())
	}

	var none T
	return none, fmt.Errorf("unknown %s %q; available: %s", noun, name, strings.Join(names, ", "))
}
