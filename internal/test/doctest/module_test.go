package doctest

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
)

// A sharedModule stands for the one module in which a reader follows all pages. It is safe for concurrent use.
type sharedModule struct {
	mu     sync.Mutex
	owners map[string]string // the page that uses each file at the top, and each directory that holds files
}

// add adds the files that a page has left in its own module, and returns their collisions with other pages.
func (m *sharedModule) add(page string, files fs.FS) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.owners == nil {
		m.owners = map[string]string{}
	}

	var errs []error
	err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || entry.IsDir() || name == "go.mod" || name == "go.sum":
		case path.Dir(name) != ".":
			errs = append(errs, m.claim(page, path.Dir(name)))
		case path.Ext(name) == ".go":
			errs = append(errs, fmt.Errorf("%s: %s is at the top of the module; give it a directory, such as cmd/NAME", page, name))
		default:
			errs = append(errs, m.claim(page, name))
		}
		return err
	})
	return errors.Join(append(errs, err)...)
}

// claim makes page the owner of a file or directory. It returns an error if another page owns that, or something
// above or below it.
func (m *sharedModule) claim(page, name string) error {
	for other, owner := range m.owners {
		overlaps := strings.HasPrefix(name+"/", other+"/") || strings.HasPrefix(other+"/", name+"/")
		if overlaps && owner != page {
			return fmt.Errorf("%s: %s collides with %s of %s; choose another name", page, name, other, owner)
		}
	}
	m.owners[name] = page
	return nil
}

func TestSharedModuleDetectsCollisions(t *testing.T) {
	for _, c := range []struct{ first, second, want string }{
		{"cmd/a/main.go", "cmd/ab/main.go", ""},
		{"go.mod", "go.mod", ""},
		{"hosts", "hosts", "hosts collides with hosts of first.md"},
		{"a/main.go", "a/sum_test.go", "a collides with a"},
		{"sum", "sum/sum_test.go", "sum collides with sum"},
		{"cmd/a/main.go", "cmd", "cmd collides with cmd/a"},
		{"hosts", "main.go", "main.go is at the top"},
	} {
		var m sharedModule
		err := errors.Join(m.add("first.md", fstest.MapFS{c.first: {}}), m.add("second.md", fstest.MapFS{c.second: {}}))
		assertProblem(t, c.want, err, c.first+" and "+c.second)
	}
}
