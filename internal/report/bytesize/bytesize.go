// Package bytesize formats byte counts exactly, in the largest binary unit that divides them.
package bytesize

import "strconv"

// Format returns n for use in a sentence, as in "64 MiB" or "1000 bytes".
func Format(n int) string {
	count, prefix := split(n)
	if prefix == "" {
		return count + " bytes"
	}
	return count + " " + prefix + "iB"
}

// Short returns n in the syntax of command-line flags, as in "64M" or "1000".
func Short(n int) string {
	count, prefix := split(n)
	return count + prefix
}

// units is ordered from largest to smallest.
var units = []struct {
	prefix string
	bytes  int
}{{"G", 1 << 30}, {"M", 1 << 20}, {"K", 1 << 10}}

// split returns n as a whole number of the largest possible unit, and that unit's prefix.
func split(n int) (count, prefix string) {
	for _, unit := range units {
		if n >= unit.bytes && n%unit.bytes == 0 {
			return strconv.Itoa(n / unit.bytes), unit.prefix
		}
	}
	return strconv.Itoa(n), ""
}
