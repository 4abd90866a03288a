package cli

import (
	"io"
	"os"

	"golang.org/x/term"
)

// Width returns the number of columns of w if it is a terminal, and otherwise 0. Output for files and pipes
// is not wrapped, so that a search finds whole messages.
func Width(w io.Writer) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	width, _, _ := term.GetSize(int(f.Fd())) // 0 if f is not a terminal
	return width
}
