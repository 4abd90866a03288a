// Package hostlist parses Slurm hostlist expressions such as "node[01-03,07],login1"; see
// scontrol(1). A name may contain several bracket groups, and ranges keep their zero padding.
package hostlist

import (
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"strings"
)

// Limits on an expanded list. Expand checks them before it allocates any name.
const (
	maxHosts = 1 << 20
	maxBytes = 32 << 20 // of all names together
)

var (
	// bracketGroup matches the text up to the end of the leftmost brackets, as a prefix and the ranges.
	bracketGroup = regexp.MustCompile(`^([^\[\]]*)\[([0-9,-]+)\]`)
	hostName     = regexp.MustCompile(`^[\w.-]+$`)
)

// Expand returns all names in list, in order. The names need not be valid host names, since Slurm
// uses the same syntax for switches. It rejects a list of more than 2^20 names or 32 MiB of names.
func Expand(list string) ([]string, error) {
	var parsed []entry
	count, size := 0.0, 0.0 // a product of ranges can exceed any integer
	for text := range split(list) {
		e, err := parseEntry(text)
		if err != nil {
			return nil, listError(list, err)
		}

		n, longest := e.measure()
		count += n
		size += n * float64(longest)
		if count > maxHosts || size > maxBytes {
			return nil, listError(list, fmt.Errorf("more than %d names, or more than %d MiB of names", maxHosts, maxBytes>>20))
		}
		parsed = append(parsed, e)
	}

	names := make([]string, 0, int(count))
	for _, e := range parsed {
		names = e.appendNames(names, nil)
	}
	return names, nil
}

// First returns the first name in list, which must be a valid host name. It does not parse the
// remaining entries.
func First(list string) (string, error) {
	var e entry
	var err error
	for text := range split(list) {
		e, err = parseEntry(text)
		break
	}
	if err != nil {
		return "", listError(list, err)
	}

	var name []byte
	for _, g := range e.groups {
		name = g.appendNumber(name, g.ranges[0], g.ranges[0].first)
	}
	name = append(name, e.suffix...)

	if !hostName.Match(name) {
		return "", listError(list, fmt.Errorf("invalid host name %.200q", name))
	}
	return string(name), nil
}

func listError(list string, cause error) error { return fmt.Errorf("hostlist %.200q: %w", list, cause) }

// split returns the entries of list, which end at the commas outside brackets. There is at least one.
func split(list string) iter.Seq[string] {
	return func(yield func(string) bool) {
		inBrackets := false
		start := 0
		for i, c := range list {
			switch {
			case c == '[' || c == ']':
				inBrackets = c == '['
			case c == ',' && !inBrackets:
				if !yield(list[start:i]) {
					return
				}
				start = i + 1
			}
		}
		yield(list[start:])
	}
}

// An entry stands for one name for each combination of its numbers. "r[1-2]n[3,5]-ib" has two groups and a suffix.
type entry struct {
	groups []group
	suffix string
}

// A group is a pair of brackets with the text before it.
type group struct {
	prefix string
	ranges []numberRange
}

func parseEntry(text string) (entry, error) {
	const maxGroups = 64 // appendNames recurses for each

	e := entry{suffix: text}
	for len(e.groups) < maxGroups {
		m := bracketGroup.FindStringSubmatch(e.suffix)
		if m == nil {
			break
		}

		g := group{prefix: m[1]}
		for item := range strings.SplitSeq(m[2], ",") {
			r, err := parseRange(item)
			if err != nil {
				return entry{}, err
			}
			g.ranges = append(g.ranges, r)
		}
		e.groups = append(e.groups, g)
		e.suffix = e.suffix[len(m[0]):]
	}

	if text == "" || strings.ContainsAny(e.suffix, "[]") {
		return entry{}, fmt.Errorf("invalid entry %.200q: want a name such as login1 or node[01-16]", text)
	}
	return e, nil
}

// measure returns the number of names of e, and the length of the longest one.
func (e entry) measure() (count float64, longest int) {
	count = 1
	longest = len(e.suffix)
	for _, g := range e.groups {
		numbers, digits := 0.0, 0
		for _, r := range g.ranges {
			numbers += float64(r.last-r.first) + 1
			digits = max(digits, r.width, len(strconv.FormatUint(r.last, 10)))
		}
		count *= numbers
		longest += len(g.prefix) + digits
	}
	return count, longest
}

// appendNames appends the names of e to names, with start before each.
func (e entry) appendNames(names []string, start []byte) []string {
	if len(e.groups) == 0 {
		return append(names, string(start)+e.suffix)
	}

	g := e.groups[0]
	rest := entry{groups: e.groups[1:], suffix: e.suffix}
	for _, r := range g.ranges {
		for n := r.first; n <= r.last; n++ {
			names = rest.appendNames(names, g.appendNumber(start, r, n))
		}
	}
	return names
}

// appendNumber appends the prefix and the number n of the range r to name.
func (g group) appendNumber(name []byte, r numberRange, n uint64) []byte {
	return fmt.Appendf(name, "%s%0*d", g.prefix, r.width, n)
}

// A numberRange is an inclusive range of numbers that are padded with zeros to width digits.
type numberRange struct {
	first, last uint64
	width       int
}

// parseRange parses a range such as "01-16" or a single number.
func parseRange(text string) (numberRange, error) {
	lo, hi, isRange := strings.Cut(text, "-")
	if !isRange {
		hi = lo
	}

	// Parse 63 bits so that a loop up to last cannot overflow.
	first, firstErr := strconv.ParseUint(lo, 10, 63)
	last, lastErr := strconv.ParseUint(hi, 10, 63)
	if firstErr != nil || lastErr != nil || first > last || last-first >= maxHosts {
		return numberRange{}, fmt.Errorf("invalid range %.200q: want a range such as 01-16 with at most %d values", text, maxHosts)
	}
	return numberRange{first: first, last: last, width: len(lo)}, nil
}
