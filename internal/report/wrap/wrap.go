// Package wrap breaks long lines of text.
package wrap

import (
	"strings"
	"unicode/utf8"
)

// Line wraps line at spaces to at most width columns, and prefixes continuation lines with indent. Long words
// are not split. A width of 0 disables wrapping.
func Line(line, indent string, width int) string {
	return Words(strings.Split(line, " "), indent, width)
}

// Words is like Line for words that are joined by spaces. It does not break at a space within a word.
func Words(words []string, indent string, width int) string {
	if len(words) == 0 {
		return ""
	}

	var b strings.Builder
	line := words[0]
	for _, word := range words[1:] {
		longer := line + " " + word
		isPadding := word == "" // one of several spaces, all of which a break replaces
		if width <= 0 || isPadding || utf8.RuneCountInString(longer) <= width {
			line = longer
			continue
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
		line = indent + word
	}
	return b.String() + line
}
