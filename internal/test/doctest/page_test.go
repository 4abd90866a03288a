package doctest

import (
	"fmt"
	"path"
	"regexp"
	"strings"
)

// A page is a parsed Markdown file.
type page struct {
	path   string // relative to the repository
	prose  string // everything outside the blocks
	blocks []block
}

// A block is a fenced code block.
type block struct {
	line     int // of the opening fence
	language string
	text     string
	closed   bool

	// The values of the comments before it.
	file, from, needs string
}

var (
	openingFence = regexp.MustCompile("^( *)(```+|~~~+) *([^`\\s]*)[^`]*$")
	directive    = regexp.MustCompile(`^\s*<!-- (file|from|needs): (.+?) -->\s*$`)
)

func parsePage(name, text string) *page {
	p := &page{path: name}
	lines := strings.SplitAfter(text, "\n")
	comments := map[string]string{}

	var prose strings.Builder
	for i := 0; i < len(lines); i++ {
		if match := directive.FindStringSubmatch(lines[i]); match != nil {
			comments[match[1]] = match[2]
			continue
		}

		if match := openingFence.FindStringSubmatch(lines[i]); match != nil {
			indent, fence := match[1], match[2]
			b := block{line: i + 1, language: match[3], file: comments["file"], from: comments["from"], needs: comments["needs"]}
			for i++; i < len(lines) && strings.TrimSpace(lines[i]) != fence; i++ {
				b.text += strings.TrimPrefix(lines[i], indent)
			}
			b.closed = i < len(lines)
			p.blocks = append(p.blocks, b)
		} else {
			prose.WriteString(lines[i])
		}
		clear(comments)
	}

	p.prose = prose.String()
	return p
}

// isGuide reports whether all blocks of p must be tested.
func (p *page) isGuide() bool {
	return p.path == "README.md" || path.Dir(p.path) == "docs/guides"
}

// errorAt returns an error that starts with a position in p.
func (p *page) errorAt(line int, format string, args ...any) error {
	return fmt.Errorf("%s:%d: %s", p.path, line, fmt.Sprintf(format, args...))
}

func (b block) isShell() bool {
	return b.language == "sh" || b.language == "console"
}

func (b block) hasComment() bool {
	return b.file != "" || b.from != "" || b.needs != ""
}

// A step is a part of a page's shell session.
type step struct {
	line   int
	script string
	want   []string // patterns for lines of its output
}

// steps returns the commands in b: all of an sh block together, and those of a console block one by one.
func (b block) steps() []step {
	if b.language == "sh" {
		return []step{{line: b.line, script: b.text}}
	}
	if b.language != "console" {
		return nil
	}

	var steps []step
	line := b.line
	for text := range strings.Lines(b.text) {
		line++
		if command, ok := strings.CutPrefix(text, "$ "); ok {
			steps = append(steps, step{line: line, script: command})
			continue
		}
		if len(steps) == 0 {
			continue // checkBlock reports this
		}

		last := &steps[len(steps)-1]
		if strings.HasSuffix(last.script, "\\\n") {
			last.script += text
		} else {
			last.want = append(last.want, text)
		}
	}
	return steps
}
