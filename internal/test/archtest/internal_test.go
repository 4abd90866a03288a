package archtest

import (
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
)

// checkInternalImports reports packages that users can depend on and that import an internal package of
// another module. Go upgrades modules separately, so changing that package would break users' builds. Test
// files count too, because a user's "go mod tidy" resolves their imports. Commands are exempt, because
// "go install" uses the versions in their go.mod.
func checkInternalImports(r *repository, report reporter) {
	importable := r.importablePackages()
	for _, f := range r.files {
		dir := path.Dir(f.path)
		if !importable[dir] {
			continue
		}
		for _, pkg := range f.localImports() {
			if isInternal(pkg) && r.moduleOf(pkg) != r.moduleOf(dir) {
				report("%s: %s is internal to another module; see docs/DEPENDENCIES.md", f.path, pkg)
			}
		}
	}
}

// importablePackages returns the set of the public packages and of all that they or their tests depend on.
func (r *repository) importablePackages() map[string]bool {
	imports := map[string][]string{}
	var pending []string
	for _, f := range r.files {
		dir := path.Dir(f.path)
		imports[dir] = append(imports[dir], f.localImports()...)
		if isLibrary := !f.test && f.syntax.Name.Name != "main"; isLibrary && !isInternal(dir) {
			pending = append(pending, dir)
		}
	}

	importable := map[string]bool{}
	for ; len(pending) > 0; pending = pending[1:] {
		if pkg := pending[0]; !importable[pkg] {
			importable[pkg] = true
			pending = append(pending, imports[pkg]...)
		}
	}
	return importable
}

// moduleOf returns the directory of the module that contains dir.
func (r *repository) moduleOf(dir string) string {
	for dir != "." && r.texts[dir+"/go.mod"] == "" {
		dir = path.Dir(dir)
	}
	return dir
}

// localImports returns the directories of the repository's packages that f imports.
func (f goFile) localImports() []string {
	var dirs []string
	for _, spec := range f.syntax.Imports {
		if dir, local := strings.CutPrefix(stringValue(spec.Path), root+"/"); local {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

func isInternal(pkg string) bool { return slices.Contains(strings.Split(pkg, "/"), "internal") }

func TestScopeOfInternalImportRule(t *testing.T) {
	for _, test := range []struct {
		file, pkg string // imports an internal package of the root module
		reported  bool
	}{
		{"nested/b.go", "p", true},
		{"nested/a_test.go", "p_test", true},
		{"nested/internal/used/a.go", "p", true},
		{"nested/internal/used/a_test.go", "p", true},
		{"nested/internal/unused/a.go", "p", false},
		{"nested/command/a.go", "main", false},
		{"nested/test/a_test.go", "p_test", false},
		{"mem/a.go", "p", false},
	} {
		r := load(t, fstest.MapFS{
			"nested/go.mod": {Data: []byte("module nested")},
			"nested/a.go":   {Data: []byte(`package p; import "` + root + `/nested/internal/used"`)},
			test.file:       {Data: []byte("package " + test.pkg + `; import "` + root + `/internal/sys/sleep"`)},
		})
		reported := false
		checkInternalImports(r, func(string, ...any) { reported = true })
		assert.Equal(t, test.reported, reported, test.file)
	}
}
