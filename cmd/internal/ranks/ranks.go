package ranks

import (
	"strconv"
	"strings"
)

// Max is the largest number of ranks that a command launches on one host.
const Max = 1024

// Format returns a phrase such as "rank 2" or "ranks 0, 1 and 3". ranks must not be empty.
func Format(ranks []int) string {
	var names []string
	for _, rank := range ranks {
		names = append(names, strconv.Itoa(rank))
	}
	if len(names) == 1 {
		return "rank " + names[0]
	}
	last := len(names) - 1
	return "ranks " + strings.Join(names[:last], ", ") + " and " + names[last]
}
