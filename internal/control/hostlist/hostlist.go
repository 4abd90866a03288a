// Package hostlist parses Slurm hostlist expressions such as "node[01-03,07],login1"; see
// scontrol(1). A name may contain several bracket groups, and ranges keep their zero padding.
package hostlist

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// maxHosts limits the size of an expanded list.
const maxHosts = 1 << 20

var (
	// bracketGroup splits an entry at its leftmost brackets into a prefix, the ranges and a suffix.
	bracketGroup = regexp.MustCompile(`^([^\[\]]*)\[([0-9,-]+)\](.*)$`)
	hostName     = regexp.MustCompile(`^[\w.-]+$`)

	errStop = errors.New("stop walking")
)

// Expand returns all names in list, in order. The names need not be valid host names, since Slurm
// uses the same syntax for switches. Lists of more than 2^20 names are rejected.
func Expand(list string) ([]string, error) {
	var names []string
	err := walk(list, func(name string) error {
		if len(names) == maxHosts {
			return fmt.Errorf("more than %d names", maxHosts)
		}
		names = append(names, name)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("hostlist %q: %w", list, err)
	}
	return names, nil
}

// First returns the first name in list, which must be a valid host name. It does not parse the
// remaining entries.
func First(list string) (string, error) {
	var first string
	err := walk(list, func(name string) error {
		if !hostName.MatchString(name) {
			return fmt.Errorf("invalid host name %q", name)
		}
		first = name
		return errStop
	})
	if !errors.Is(err, errStop) {
		return "", fmt.Errorf("hostlist %q: %w", list, err)
	}
	return first, nil
}

// walk calls visit for each name in list and stops at the first error. An empty list is an error.
func walk(list string, visit func(string) error) error {
	// Entries end at the commas outside brackets. The added comma ends the last one.
	depth := 0
	start := 0 // of the current entry
	for i, c := range list + "," {
		switch {
		case c == '[':
			depth++
		case c == ']':
			depth--
		case c == ',' && depth == 0:
			if err := walkEntry(list[start:i], visit); err != nil {
				return err
			}
			start = i + 1
		}
	}
	if depth != 0 {
		return errors.New("unbalanced brackets")
	}
	return nil
}

// walkEntry expands the leftmost bracket group of entry and recurses for the others.
func walkEntry(entry string, visit func(string) error) error {
	m := bracketGroup.FindStringSubmatch(entry)
	if m == nil {
		if entry == "" || strings.ContainsAny(entry, "[]") {
			return fmt.Errorf("invalid entry %q: want a name such as login1 or node[01-16]", entry)
		}
		return visit(entry)
	}

	prefix, ranges, suffix := m[1], m[2], m[3]
	for text := range strings.SplitSeq(ranges, ",") {
		r, err := parseRange(text)
		if err != nil {
			return err
		}
		for n := r.first; n <= r.last; n++ {
			expanded := fmt.Sprintf("%s%0*d%s", prefix, r.width, n, suffix)
			if err := walkEntry(expanded, visit); err != nil {
				return err
			}
		}
	}
	return nil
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
		return numberRange{}, fmt.Errorf("invalid range %q: want a range such as 01-16 with at most %d values", text, maxHosts)
	}
	return numberRange{first: first, last: last, width: len(lo)}, nil
}
