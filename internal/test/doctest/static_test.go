package doctest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const rootDir = "../../.."

var repository = os.DirFS(rootDir)

func TestPages(t *testing.T) {
	for _, p := range loadPages(t) {
		t.Run(path.Base(p.path), func(t *testing.T) {
			t.Parallel()
			if err := checkPage(repository, p); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestMentions(t *testing.T) {
	for _, name := range listFiles(t) {
		// The tests in this package make up documents.
		if path.Ext(name) == ".md" || path.Dir(name) == "internal/test/doctest" {
			continue
		}
		text, err := fs.ReadFile(repository, name)
		require.NoError(t, err)
		if err := checkMentions(repository, name, string(text)); err != nil {
			t.Error(err)
		}
	}
}

// listFiles returns the files of the repository, without test data and build output.
func listFiles(t *testing.T) (names []string) {
	ignored := []string{".git", ".cache", "bin", "out", "dist", "node_modules", "testdata"}
	err := fs.WalkDir(repository, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains(ignored, d.Name()):
			return fs.SkipDir
		case d.Type().IsRegular() && path.Ext(name) != ".test":
			names = append(names, name)
		}
		return nil
	})
	require.NoError(t, err)
	require.Contains(t, names, "docs/guides/tutorial.md", "not the repository root")
	return names
}

func loadPages(t *testing.T) (pages []*page) {
	for _, name := range listFiles(t) {
		if path.Ext(name) == ".md" {
			text, err := fs.ReadFile(repository, name)
			require.NoError(t, err)
			pages = append(pages, parsePage(name, string(text)))
		}
	}
	return pages
}

// checkPage returns the problems of p that show without running anything.
func checkPage(fsys fs.FS, p *page) error {
	errs := []error{checkLinks(fsys, p)}
	for _, b := range p.blocks {
		errs = append(errs, checkBlock(fsys, p, b))
	}
	return errors.Join(errs...)
}

// earlyAndList matches "a && b" before the last line of a script, where set -e ignores a failure of a.
var earlyAndList = regexp.MustCompile(` && .*[^\\\n]\n+.`)

func checkBlock(fsys fs.FS, p *page, b block) error {
	switch {
	case !b.closed:
		return p.errorAt(b.line, "the block is not closed")
	case b.from != "":
		return checkExcerpt(fsys, p, b)
	case !p.isGuide() || b.language == "text" || b.file != "":
		return nil
	case b.language == "go":
		return p.errorAt(b.line, "a Go block needs a file or from comment")
	case b.language == "console" && !strings.HasPrefix(b.text, "$ "):
		return p.errorAt(b.line, "a console block must start with a command")
	case b.language == "bash" || b.language == "shell":
		return p.errorAt(b.line, "use the language sh for commands")
	case b.needs != "":
		return nil
	case !b.isShell():
		return p.errorAt(b.line, "nothing tests this block; see go doc ./internal/test/doctest")
	case b.language == "sh" && earlyAndList.MatchString(b.text):
		return p.errorAt(b.line, "a failure before && would go unnoticed; write one command per line")
	}
	return nil
}

func checkExcerpt(fsys fs.FS, p *page, b block) error {
	source, err := fs.ReadFile(fsys, b.from)
	if err != nil {
		return p.errorAt(b.line, "%v", err)
	}
	if !strings.Contains(unindent(string(source)), unindent(b.text)) {
		return p.errorAt(b.line, "the block is not an excerpt of %s", b.from)
	}
	return nil
}

// unindent trims each line of text. The result starts and ends with a newline, so that it matches only
// whole lines.
func unindent(text string) string {
	var lines []string
	for line := range strings.Lines(text) {
		lines = append(lines, strings.TrimSpace(line))
	}
	return "\n" + strings.Join(lines, "\n") + "\n"
}

var (
	codeSpan = regexp.MustCompile("`[^`]*`")
	link     = regexp.MustCompile(`(?m)(?:\]\(|^\[[^\]^]+\]: +|\b(?:src|href)=")([^\s)"]+)`)
)

func checkLinks(fsys fs.FS, p *page) error {
	var errs []error
	for _, match := range link.FindAllStringSubmatch(codeSpan.ReplaceAllString(p.prose, "code"), -1) {
		target := match[1]
		if strings.Contains(target, ":") {
			continue // an absolute URL
		}

		file, anchor, _ := strings.Cut(target, "#")
		if file == "" {
			file = path.Base(p.path)
		}
		if !exists(fsys, path.Join(path.Dir(p.path), file), anchor) {
			errs = append(errs, fmt.Errorf("%s: broken link to %s", p.path, target))
		}
	}
	return errors.Join(errs...)
}

// mention matches a path in docs, but not a part of a longer path or of another site's URL. The last
// group is not empty if the path goes on with a wildcard or a variable.
var mention = regexp.MustCompile(`(?:^|[^\w/-]|\./|\$\w+/|/ringo/blob/\w+/)(docs/[\w./-]*)(?:#([\w-]+))?([*$%{]|" ?\+)?`)

// checkMentions checks the paths of documents in the text of a source file or script.
func checkMentions(fsys fs.FS, name, text string) error {
	var errs []error
	for line := range strings.Lines(text) {
		if !strings.Contains(line, "docs/") {
			continue // much faster than the regular expression
		}
		for _, match := range mention.FindAllStringSubmatch(line, -1) {
			file, anchor := match[1], match[2]
			if isPattern := match[3] != ""; isPattern {
				file = path.Dir(file)
			}
			if !exists(fsys, strings.TrimRight(file, "./"), anchor) {
				errs = append(errs, fmt.Errorf("%s mentions a missing document: %s", name, strings.TrimSpace(line)))
			}
		}
	}
	return errors.Join(errs...)
}

// exists reports whether there is such a file or directory and, unless anchor is "", such a heading in it.
func exists(fsys fs.FS, name, anchor string) bool {
	if anchor == "" {
		_, err := fs.Stat(fsys, name)
		return err == nil
	}
	text, err := fs.ReadFile(fsys, name)
	return err == nil && slices.Contains(anchors(parsePage(name, string(text))), anchor)
}

var (
	heading     = regexp.MustCompile(`(?m)^#+ +(.*\S)`)
	notInAnchor = regexp.MustCompile(`\]\(.*?\)|[^\pL\pN_ -]`)
)

// anchors returns the names that GitHub gives to the headings of p.
func anchors(p *page) (names []string) {
	seen := map[string]int{}
	for _, match := range heading.FindAllStringSubmatch(p.prose, -1) {
		name := notInAnchor.ReplaceAllString(strings.ToLower(match[1]), "")
		name = strings.ReplaceAll(name, " ", "-")

		earlier := seen[name]
		seen[name]++
		if earlier > 0 {
			name = fmt.Sprintf("%s-%d", name, earlier)
		}
		names = append(names, name)
	}
	return names
}

// assertProblem checks that err contains want, or is nil if want is "".
func assertProblem(t *testing.T, want string, err error, input string) {
	t.Helper()
	if want == "" {
		assert.NoError(t, err, input)
	} else {
		assert.ErrorContains(t, err, want, input)
	}
}

func TestStaticChecksDetectProblems(t *testing.T) {
	fsys := fstest.MapFS{
		"a.go":      {Data: []byte("func f() {\n\tone()\n\ttwo()\n}\n")},
		"docs/b.md": {Data: []byte("# The `Go` way!\n## Twice\n## Twice\n```sh\n# comment\n```\n")},
	}

	for _, c := range []struct{ text, want string }{
		{"[a](../../a.go) [b](../b.md#the-go-way) [c](../b.md#twice-1) [d](https://go.dev) `f[T](x)`", ""},
		{"[`a`](b.md)", "broken link to b.md"},
		{"[a]: b.md", "broken link"},
		{"[a](../b.md#comment)", "broken link"},
		{"<!-- from: a.go -->\n```go\none()\ntwo()\n```", ""},
		{"<!-- from: a.go -->\n```go\ntwo()\none()\n```", "a.md:2: the block is not an excerpt"},
		{"<!-- from: c.go -->\n```go\none()\n```", "does not exist"},
		{"<!-- needs: a GPU -->\n```go\none()\n```", "needs a file or from"},
		{"<!-- file: a -->\n```json\n```\n  ```json\n  ```", "a.md:4: nothing tests"},
		{"```bash\ntrue\n```", "use the language sh"},
		{"```console\noutput\n```", "must start with a command"},
		{"```sh\nfalse && true\ntrue\n```", "would go unnoticed"},
		{"```text\n", "not closed"},
	} {
		assertProblem(t, c.want, checkPage(fsys, parsePage("docs/guides/a.md", c.text)), c.text)
	}

	assert.NoError(t, checkMentions(fsys, "a.sh", "see docs/b.md. Or docs/vs-$name.md, https://k8s.io/docs/c"))
	assert.NoError(t, checkMentions(fsys, "a.go", `"docs/vs-" + name`))
	for _, text := range []string{"see docs/c.md.", `"../docs/c.md"`, "$root/docs/img/*.svg", "docs/b.md#thrice"} {
		assert.Error(t, checkMentions(fsys, "a.sh", text), text)
	}
}
