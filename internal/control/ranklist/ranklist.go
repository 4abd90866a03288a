// Package ranklist formats sets of ranks for messages.
package ranklist

import (
	"fmt"
	"strconv"
	"strings"
)

// Format returns sorted ranks as in "3-5, 7". After maxRanges ranges, it ends as in "and 12 more".
func Format(ranks []int, maxRanges int) string {
	var parts []string
	for len(ranks) > 0 && len(parts) < maxRanges {
		n, part := 1, strconv.Itoa(ranks[0])
		for n < len(ranks) && ranks[n] == ranks[0]+n {
			n++
		}
		if n > 2 {
			part += "-" + strconv.Itoa(ranks[n-1])
		} else {
			n = 1 // "3, 4" reads better than "3-4"
		}
		parts, ranks = append(parts, part), ranks[n:]
	}
	text := strings.Join(parts, ", ")
	if len(ranks) > 0 {
		text += fmt.Sprintf(" and %d more", len(ranks))
	}
	return text
}
