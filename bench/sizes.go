package bench

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/docker/go-units"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
)

// firstAfterZero is the size that follows 0 when sizes grow by a factor.
const firstAfterZero = 4

// Sizes is a series of message sizes in bytes, from First up to and including Last. Each size is
// the previous one plus Step or, if Step is 0, times Factor. A non-empty Listed replaces the
// series.
type Sizes struct {
	First, Last  int
	Factor, Step int
	Listed       []int
}

// ListSizes returns the series of the distinct sizes in list, in ascending order.
func ListSizes(list []int) Sizes {
	list = slices.Compact(slices.Sorted(slices.Values(list)))
	if len(list) == 0 {
		return Sizes{}
	}
	return Sizes{First: list[0], Last: list[len(list)-1], Listed: list}
}

// Validate returns an error if s is not a valid series or has more than 10,000 steps.
func (s Sizes) Validate() error {
	switch {
	case s.First < 0 || s.Last < 0:
		return fmt.Errorf("sizes must not be negative")
	case s.Last < s.First:
		return fmt.Errorf("maximum size %s is less than minimum size %s", FormatSize(s.Last), FormatSize(s.First))
	case len(s.Listed) > 0:
		return nil
	case s.Step < 0:
		return fmt.Errorf("step size must not be negative")
	case s.Step > 0 && (s.Last-s.First)/s.Step >= maxSizes:
		return fmt.Errorf("step %s from %s to %s produces more than %d sizes",
			FormatSize(s.Step), FormatSize(s.First), FormatSize(s.Last), maxSizes)
	case s.Step == 0 && s.Factor < 2:
		return fmt.Errorf("step factor is %d, want at least 2", s.Factor)
	}
	return nil
}

// maxSizes limits the length of a series, to catch a mistyped step.
const maxSizes = 10_000

// List returns the sizes in ascending order. In a geometric series, 0 is followed by 4.
func (s Sizes) List() []int {
	if len(s.Listed) > 0 {
		return slices.Clone(s.Listed)
	}

	var list []int
	for n := s.First; n <= s.Last; {
		list = append(list, n)
		next, ok := s.next(n)
		if !ok {
			break
		}
		n = next
	}
	return list
}

// next returns the size after n, and reports whether it fits in an int.
func (s Sizes) next(n int) (int, bool) {
	switch {
	case s.Step > 0:
		fits := n <= math.MaxInt-s.Step
		return n + s.Step, fits
	case n == 0:
		return firstAfterZero, true
	}
	fits := n <= math.MaxInt/s.Factor
	return n * s.Factor, fits
}

// ParseSize parses a size in bytes with an optional binary suffix: 512, 64K, 1.5M, 2GiB.
func ParseSize(text string) (int, error) {
	text = strings.TrimSpace(text)
	n, err := units.RAMInBytes(text)
	if err != nil || !wellFormed(text) {
		return 0, fmt.Errorf("invalid size %q: want bytes with an optional binary suffix K, M or G, such as 64K", text)
	}
	if n < 0 || n > math.MaxInt {
		return 0, fmt.Errorf("size %s is out of range", text)
	}
	return int(n), nil
}

// wellFormed rejects forms that units.RAMInBytes accepts: signs, exponents, embedded spaces, NaN
// and Inf.
func wellFormed(text string) bool {
	startsWithDigit := text != "" && '0' <= text[0] && text[0] <= '9'
	if !startsWithDigit {
		return false
	}

	number := strings.TrimRight(text, "kKmMgGtTpPiIbB") // removes the unit
	if strings.ContainsAny(number, "eExXpP_ ") {        // an exponent, a hexadecimal number or a separator
		return false
	}
	value, err := strconv.ParseFloat(number, 64)
	return err == nil && value < math.MaxInt64
}

// FormatSize formats n with the largest binary suffix that divides it exactly. It is the inverse of
// [ParseSize].
func FormatSize(n int) string { return bytesize.Short(n) }
