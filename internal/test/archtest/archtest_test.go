package archtest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRepository(t *testing.T) {
	r := load(t, os.DirFS("../../.."))
	require.Contains(t, r.texts, "go.mod", "not the repository root")
	require.Greater(t, len(r.files), 50)
	for name, check := range rules {
		t.Run(name, func(t *testing.T) { check(r, t.Errorf) })
	}
}

// TestImportTables checks that the tables refer only to listed packages and allow no cycle.
func TestImportTables(t *testing.T) {
	for _, table := range []map[string][]string{allowedImports, allowedTestImports, {"tests": testSupport}} {
		for from, imports := range table {
			for _, to := range imports {
				if _, ok := allowedImports[to]; !ok && to != anything {
					t.Errorf("%s may import %s, which has no entry in allowedImports", from, to)
				}
			}
		}
	}
	var visit func(pkg string, stack []string)
	visit = func(pkg string, stack []string) {
		if slices.Contains(stack, pkg) {
			t.Fatalf("allowedImports has a cycle: %v", append(stack, pkg))
		}
		for _, to := range allowedImports[pkg] {
			visit(to, append(stack, pkg))
		}
	}
	for pkg := range allowedImports {
		visit(pkg, nil)
	}
}

// TestRulesDetectViolations guards against rules that pass because they no longer match anything.
func TestRulesDetectViolations(t *testing.T) {
	const importLocal = `package p; import "` + root
	tested := map[string]bool{}
	for _, c := range []struct{ rule, file, text, want string }{
		{"imports", "mem/a.go", importLocal + `/reduce"`, "mem may not import reduce"},
		{"imports", "mem/a.go", importLocal + `/internal/test/leak"`, "mem may not import internal/test/leak"},
		{"imports", "mem/a_test.go", importLocal + `/transport/tcp"`, "mem may not import transport/tcp"},
		{"imports", "new/a.go", "package p", "add package new"},
		{"imports", "mem/a.go", "//go:build never\n\npackage p; import \"C\"", "cgo is allowed only"},
		{"imports", "mem/unsafe.go", `package p; import "unsafe"`, "must be named *_unsafe.go"},
		{"collectives", "mem/a.go", "package p; var _ = schedule.Broadcast != c", "schedule.Broadcast"},
		{"collectives", "mem/a.go", "package p; func f() { switch c { case schedule.Scan: } }", "schedule.Scan"},
		{"modules", "bench/go.mod", "module x\nreplace example.org/a => ../a", "replace directives"},
		{"modules", "bench/go.mod", "module x\nrequire example.org/a v1.0.0", "example.org/a is missing"},
		{"modules", "bench/go.mod", "module x\nrequire (\n\texample.org/a v1.0.0\n)", "example.org/a is missing"},
		{"errors", errorsDoc, "\n## Errors\n| `obsolete` | x |", `"obsolete" does not occur`},
		{"errors", "allreduce/a.go", `package p; var ErrNew = errors.New("new")`, `"new" is missing`},
	} {
		var got strings.Builder
		r := load(t, fstest.MapFS{c.file: {Data: []byte(c.text)}})
		rules[c.rule](r, func(format string, args ...any) { fmt.Fprintf(&got, format, args...) })
		assert.Contains(t, got.String(), c.want, c.text)
		tested[c.rule] = true
	}
	assert.Len(t, tested, len(rules), "every rule needs a test case")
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
	read := func(name string) string {
		b, err := fs.ReadFile(fsys, name)
		require.NoError(t, err)
		return string(b)
	}
	require.NoError(t, fs.WalkDir(fsys, ".", func(name string, d fs.DirEntry, err error) error {
		switch base := path.Base(name); {
		case err != nil || name == ".":
			return err
		case d.IsDir():
			if base[0] == '.' || base == "testdata" || base == "node_modules" || name == "bin" || name == "out" {
				return fs.SkipDir
			}
		case base == "go.mod" || path.Ext(name) == ".md":
			r.texts[name] = read(name)
		case path.Ext(name) == ".go":
			syntax, err := parser.ParseFile(r.fset, name, read(name), parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			r.files = append(r.files, goFile{name, strings.HasSuffix(name, "_test.go"), syntax})
		}
		return nil
	}))
	return r
}
