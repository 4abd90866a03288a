package gobvalue

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// The other ranks get only the first maxProblemText bytes of an error. These limits leave room for its reason.
const (
	maxPathSteps = 16
	maxKeyText   = 32
)

// A pathError is a problem with a part of a value, such as value.Layers[2].rate.
type pathError struct {
	steps []string // from the part back to the value
	err   error
}

func (e *pathError) Error() string {
	steps := slices.Clone(e.steps)
	slices.Reverse(steps)
	if len(steps) > maxPathSteps {
		steps = slices.Replace(steps, maxPathSteps/2, len(steps)-maxPathSteps/2, "…")
	}
	return fmt.Sprintf("value%s: %v", strings.Join(steps, ""), e.err)
}

func (e *pathError) Unwrap() error { return e.err }

// inPart returns the error of a value, given the error of the part to which step leads.
func inPart(step string, err error) error {
	e, hasPath := err.(*pathError)
	if !hasPath {
		e = &pathError{err: err}
	}
	e.steps = append(e.steps, step)
	return e
}

func inField(t reflect.Type, i int, err error) error { return inPart("."+t.Field(i).Name, err) }

func inElement(i int, err error) error { return inPart(fmt.Sprintf("[%d]", i), err) }

func inEntry(key reflect.Value, err error) error {
	if key.Kind() == reflect.Interface && !key.IsNil() {
		key = key.Elem()
	}
	if key.Kind() == reflect.String {
		return inPart(fmt.Sprintf("[%.*q]", maxKeyText, key.String()), err)
	}
	return inPart(fmt.Sprintf("[%.*s]", maxKeyText, fmt.Sprint(key)), err)
}

func inKey(err error) error { return inPart("[key]", err) }
