package env

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Ports returns the inclusive range in RINGO_PORTS, or 0, 0 if it is not set.
func Ports() (first, last int, err error) {
	text := os.Getenv("RINGO_PORTS")
	if text == "" {
		return 0, 0, nil
	}
	if first, last, err = ParsePorts(text); err != nil {
		err = fmt.Errorf("RINGO_PORTS: %w", err)
	}
	return first, last, err
}

// ParsePorts parses a port range ("5000-5010") or a single port ("5000").
func ParsePorts(s string) (first, last int, err error) {
	lo, hi, two := strings.Cut(s, "-")
	if !two {
		hi = lo
	}
	a, err1 := strconv.ParseUint(lo, 10, 16)
	b, err2 := strconv.ParseUint(hi, 10, 16)
	if err1 != nil || err2 != nil || a == 0 || a > b {
		return 0, 0, fmt.Errorf("port range %q: want LOW-HIGH with 1 <= LOW <= HIGH <= 65535, as in 5000-5010", s)
	}
	return int(a), int(b), nil
}
