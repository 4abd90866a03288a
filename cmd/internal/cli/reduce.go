package cli

import (
	"fmt"

	"github.com/ringo-ccl/ringo/reduce"
)

// ElementType returns the built-in type with the given name, such as "float16".
func ElementType(name string) (reduce.Type, error) { return byName("type", reduce.Types(), name) }

// Operator returns the built-in operator with the given name, such as "sum".
func Operator(name string) (reduce.Op, error) { return byName("operator", reduce.Ops(), name) }

func byName[T fmt.Stringer](noun string, values []T, name string) (T, error) {
	choice := Choice{Noun: noun}
	for _, v := range values {
		if v.String() == name {
			return v, nil
		}
		choice.Available = append(choice.Available, v.String())
	}

	var none T
	_, err := choice.Find(name) // fails, with a suggestion
	return none, err
}
