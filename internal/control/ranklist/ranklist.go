// Package ranklist formats ranks, and sets of them, for messages.
package ranklist

import (
	"fmt"
	"strconv"
	"strings"
)

// maxPhraseRanges keeps a message about thousands of ranks to about one line.
const maxPhraseRanges = 16

// Phrase returns sorted ranks as in "rank 2" or "ranks 3-5, 7". It shortens a long list like [Format].
func Phrase(ranks []int) string {
	if len(ranks) == 1 {
		return "rank " + strconv.Itoa(ranks[0])
	}
	return "ranks " + Format(ranks, maxPhraseRanges)
}

// Format returns sorted ranks as in "3-5, 7". After maxRanges ranges, it ends as in "and 12 more".
func Format(ranks []int, maxRanges int) string {
	var ranges []string
	for len(ranks) > 0 && len(ranges) < maxRanges {
		text, n := firstRange(ranks)
		ranges = append(ranges, text)
		ranks = ranks[n:]
	}

	text := strings.Join(ranges, ", ")
	if len(ranks) > 0 {
		text += fmt.Sprintf(" and %d more", len(ranks))
	}
	return text
}

// firstRange formats the consecutive ranks at the start of ranks, and returns how many it consumed.
func firstRange(ranks []int) (text string, n int) {
	n = 1
	for n < len(ranks) && ranks[n] == ranks[0]+n {
		n++
	}
	if n <= 2 { // "3, 4" reads better than "3-4"
		return strconv.Itoa(ranks[0]), 1
	}
	return fmt.Sprintf("%d-%d", ranks[0], ranks[n-1]), n
}
