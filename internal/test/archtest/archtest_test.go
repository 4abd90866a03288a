package archtest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// rootDir is the path of the repository from this package's directory.
const rootDir = "../../.."

func TestRepository(t *testing.T) {
	r := load(t, os.DirFS(rootDir))
	require.Contains(t, r.texts, "go.mod", "not the repository root")
	require.Greater(t, len(r.files), 50)
	for name, check := range rules {
		t.Run(name, func(t *testing.T) { check(r, t.Errorf) })
	}
}

// TestRulesDetectViolations guards against rules that pass because they no longer match anything.
func TestRulesDetectViolations(t *testing.T) {
	const importLocal = `package p; import "` + root
	type violation struct {
		file, text string // the repository's only file besides nested/go.mod
		want       string // part of the report
	}
	violations := map[string][]violation{
		"layers": {
			{"mem/a.go", importLocal + `/reduce"`, "mem may not import reduce"},
			{"transport/a.go", importLocal + `/transport/tcp"`, "transport may not import transport/tcp"},
			{"internal/sys/sleep/a.go", importLocal + `/internal/sys/safecopy"`, "is above the layer foundations"},
			{"internal/plan/tuner/a.go", importLocal + `/mem"`, "planning depends on nothing else"},
			{"cmd/ringo/a.go", importLocal + `/internal/test/leak"`, "only for tests"},
			{"memory/a.go", "package p", "add package memory"},
		},
		"unsafe": {
			{"mem/a.go", "//go:build never\n\npackage p; import \"C\"", "cgo is allowed only"},
			{"mem/unsafe.go", `package p; import "unsafe"`, "must be named *_unsafe.go"},
		},
		"collectives": {
			{"mem/a.go", "package p; var _ = schedule.Broadcast != c", "schedule.Broadcast"},
			{"mem/a.go", "package p; func f() { switch c { case schedule.Scan: } }", "schedule.Scan"},
		},
		"cpus": {
			{"pipeline/a.go", "package p; var _ = ranks > runtime.NumCPU()", "use of runtime.NumCPU"},
			{"verbs/transport.go", "package p; var _ = runtime.GOMAXPROCS(0)", "use of runtime.GOMAXPROCS"},
		},
		"documented": {
			{"mem/a.go", "package p", "mem has no package comment"},
			{"mem/a.go", "package p; func Example() {}", "mem has no Example"},
		},
		"modules": {
			{"cmd/go.mod", "module x\nreplace example.org/a => ../a", "replace directives"},
			{"cmd/go.mod", "module x\nrequire example.org/a v1.0.0", "example.org/a is missing"},
			{"cmd/go.mod", "module x\nrequire (\n\texample.org/a v1.0.0\n)", "example.org/a is missing"},
		},
		"internal": {
			{"nested/a.go", importLocal + `/internal/sys/sleep"`, "internal to another module"},
		},
	}
	assert.Len(t, violations, len(rules), "every rule needs a test case")

	for name, cases := range violations {
		check := rules[name]
		for _, v := range cases {
			var reports strings.Builder
			r := load(t, fstest.MapFS{v.file: {Data: []byte(v.text)}, "nested/go.mod": {Data: []byte("module nested")}})
			check(r, func(format string, args ...any) { fmt.Fprintf(&reports, format, args...) })
			assert.Contains(t, reports.String(), v.want, v.text)
		}
	}
}

// repository holds the sources of all modules.
type repository struct {
	fset  *token.FileSet
	files []goFile
	texts map[string]string // go.mod and Markdown files, by path
}

type goFile struct {
	path   string // relative to the repository root
	test   bool
	syntax *ast.File
}

// load reads the repository rooted at fsys, except hidden directories, testdata and build output.
func load(t *testing.T, fsys fs.FS) *repository {
	t.Helper()
	r := &repository{fset: token.NewFileSet(), texts: map[string]string{}}
	err := fs.WalkDir(fsys, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case !d.IsDir():
			return r.addFile(fsys, name)
		case isIgnoredDir(name):
			return fs.SkipDir
		}
		return nil
	})
	require.NoError(t, err)
	return r
}

func isIgnoredDir(name string) bool {
	base := path.Base(name)
	hidden := name != "." && strings.HasPrefix(base, ".")
	buildOutput := name == "bin" || name == "out" || base == "node_modules"
	return hidden || buildOutput || base == "testdata"
}

// addFile reads the named file if it is of a kind that the rules examine.
func (r *repository) addFile(fsys fs.FS, name string) error {
	isGo := path.Ext(name) == ".go"
	isText := path.Base(name) == "go.mod" || path.Ext(name) == ".md"
	if !isGo && !isText {
		return nil
	}
	text, err := fs.ReadFile(fsys, name)
	if err != nil {
		return err
	}
	if isText {
		r.texts[name] = string(text)
		return nil
	}

	syntax, err := parser.ParseFile(r.fset, name, text, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	r.files = append(r.files, goFile{path: name, test: strings.HasSuffix(name, "_test.go"), syntax: syntax})
	return nil
}
