package ranks

import (
	"bytes"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	maxLineLen     = 64 << 10    // more is cut into several
	redrawInterval = time.Second // how often a line that is drawn over and over, such as a progress bar, is shown
)

// LineWriter is where one rank prints. It passes whole lines on, in one piece each, so that
// those of several ranks never mix. They all write through one Printer.
type LineWriter struct {
	printer *Printer
	to      Destination
	tail    *tail
	partial []byte // a line that has not ended yet
	shown   time.Time
}

// Printer is where the lines of all ranks come out.
type Printer struct{ mu sync.Mutex }

// Destination is a writer that gets lines, each behind a label. With an empty one nothing is added
// or left out.
type Destination struct {
	To    io.Writer
	Label string
}

// Rank returns what passes the lines of a rank's standard output and standard error on.
func (p *Printer) Rank(out, err Destination) (stdout, stderr *LineWriter) {
	both := &tail{}
	return &LineWriter{printer: p, to: out, tail: both}, &LineWriter{printer: p, to: err, tail: both}
}

// Print writes text to to when no rank's line is on its way. What cannot be written is lost.
func (p *Printer) Print(to io.Writer, text []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, _ = to.Write(text)
}

// Write never fails: lines that cannot be written are lost.
func (l *LineWriter) Write(b []byte) (int, error) {
	l.partial = append(l.partial, b...)
	ends := "\n"
	if l.to.Label == "" {
		ends = "\r\n" // a terminal shows what is drawn over
	}
	end := bytes.LastIndexAny(l.partial, ends) + 1
	if end == 0 && len(l.partial) >= maxLineLen {
		end = len(l.partial)
	}
	if end > 0 {
		l.print(l.partial[:end])
		l.partial = append(l.partial[:0], l.partial[end:]...)
	} else if l.to.Label != "" {
		l.redraw()
	}
	return len(b), nil
}

// redraw shows, now and then, the last state of a line that a carriage return begins anew.
func (l *LineWriter) redraw() {
	end := bytes.LastIndexByte(l.partial[:max(0, len(l.partial)-1)], '\r') // behind the last one a line feed may follow
	if end <= 0 {
		return
	}
	if time.Since(l.shown) >= redrawInterval {
		l.shown = time.Now()
		l.print(l.partial[:end])
	}
	l.partial = append(l.partial[:0], l.partial[bytes.LastIndexByte(l.partial[:end], '\r')+1:]...)
}

// flush writes a last line that did not end.
func (l *LineWriter) flush() {
	if len(l.partial) > 0 {
		l.print(l.partial)
		l.partial = nil
	}
}

// print writes text, which is one or more lines.
func (l *LineWriter) print(text []byte) {
	l.tail.add(text)
	if l.to.Label != "" {
		var labeled []byte
		for line := range bytes.Lines(text) {
			line = visible(line)
			labeled = append(append(append(labeled, l.to.Label...), line...), '\n')
		}
		text = labeled
	}
	l.printer.Print(l.to.To, text)
}

// visible is what a terminal shows of line in the end: what follows the last carriage
// return.
func visible(line []byte) []byte {
	line = bytes.TrimRight(line, "\r\n")
	return line[bytes.LastIndexByte(line, '\r')+1:]
}

// Last returns the last lines that the rank printed, up to ten.
func (l *LineWriter) Last() []string { return l.tail.last() }

// tail keeps the end of what a rank printed.
type tail struct {
	mu   sync.Mutex
	text []byte
}

const (
	tailLines = 10
	tailBytes = 4 << 10
)

func (t *tail) add(text []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, text[max(0, len(text)-tailBytes):]...)
	if more := len(t.text) - tailBytes; more > 0 {
		t.text = slices.Delete(t.text, 0, more)
	}
}

func (t *tail) last() (lines []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for line := range bytes.Lines(t.text) {
		if line = visible(line); len(line) > 0 {
			lines = append(lines, string(line))
		}
	}
	return lines[max(0, len(lines)-tailLines):]
}
