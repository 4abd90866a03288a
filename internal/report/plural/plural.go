// Package plural formats counts of things for messages.
package plural

import "fmt"

// Count returns n followed by noun, as in "1 rank" or "2 ranks". The plural of noun must add an s.
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
