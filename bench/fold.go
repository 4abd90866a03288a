package bench

import "strings"

// WrapLine breaks a line between words, so that no part is longer than width columns unless a
// word is; further lines begin with indent. Width 0 leaves the line as it is.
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
