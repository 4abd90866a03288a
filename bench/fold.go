package bench

import "strings"

// WrapLine wraps line at spaces to at most width columns and prefixes continuation lines with
// indent. Long words are not split. A width of 0 disables wrapping.
func WrapLine(line, indent string, width int) string {
	var b strings.Builder
	at := 0
	for i, word := range strings.Split(line, " ") {
		n := len([]rune(word))
		switch {
		case i == 0:
		case width > 0 && at+1+n > width:
			b.WriteString("\n" + indent)
			at = len(indent)
		default:
			b.WriteByte(' ')
			at++
		}
		b.WriteString(word)
		at += n
	}
	return b.String()
}
