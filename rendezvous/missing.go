package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// MissingError says which ranks had not come when the time to wait for them was up.
type MissingError struct {
	WorldSize int   // the world size
	Missing   []int // sorted
	Err       error // the context's error and, where it has one, its cause
}

// Error is the sentence of MissingSentence and why the waiting ended.
func (e *MissingError) Error() string {
	if len(e.Missing) == 0 {
		return fmt.Sprintf("all %d joined, but %v", e.WorldSize, e.Err)
	}
	return fmt.Sprintf("%s: %v", FormatMissing(e.WorldSize, e.Missing), e.Err)
}

// Unwrap returns why the waiting ended.
func (e *MissingError) Unwrap() error { return e.Err }

// causeError is the error of a context that was given a cause. It reads as the cause
// and is both.
type causeError struct{ cause, err error }

func (e *causeError) Error() string   { return e.cause.Error() }
func (e *causeError) Unwrap() []error { return []error{e.cause, e.err} }

// contextError says why ctx ended.
func contextError(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if errors.Is(cause, err) {
		return cause
	}
	return &causeError{cause, err}
}

// DuplicateRankError says that two processes use one rank number.
type DuplicateRankError struct {
	Rank          int
	First, Second string // who they are, in the order they came
}

// Error names both processes.
func (e *DuplicateRankError) Error() string {
	return fmt.Sprintf("rank %d is both %s and %s: each process needs its own rank",
		e.Rank, e.First, e.Second)
}

// maxRanges is how many ranges MissingSentence lists.
const maxRanges = 16

// FormatMissing says who of ranks has joined, given the sorted list of those
// who have not: "6 of 8 joined; missing 3, 7". Neighbours are drawn together
// ("3-5, 7"), and a very long list ends in "and 12 more".
func FormatMissing(worldSize int, missing []int) string {
	joined := fmt.Sprintf("%d of %d joined", worldSize-len(missing), worldSize)
	if len(missing) == 0 {
		return joined
	}
	var parts []string
	rest := missing
	for len(rest) > 0 && len(parts) < maxRanges {
		n, part := runLength(rest), strconv.Itoa(rest[0])
		if n > 2 {
			part += "-" + strconv.Itoa(rest[n-1])
		} else {
			n = 1 // "3, 4" reads better than "3-4"
		}
		parts = append(parts, part)
		rest = rest[n:]
	}
	sentence := joined + "; missing " + strings.Join(parts, ", ")
	if len(rest) > 0 {
		sentence += fmt.Sprintf(" and %d more", len(rest))
	}
	return sentence
}

// runLength is how many numbers at the start of sorted follow each other.
func runLength(sorted []int) int {
	n := 1
	for n < len(sorted) && sorted[n] == sorted[0]+n {
		n++
	}
	return n
}
