package archtest

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestRecipe applies the "Add a collective" recipe from CONTRIBUTING.md to a copy of the root
// module and runs the tests that the recipe names.
func TestRecipe(t *testing.T) {
	testenv.Long(t)
	text, err := os.ReadFile("../../../CONTRIBUTING.md")
	require.NoError(t, err)
	_, recipe, _ := strings.Cut(string(text), "### Add a collective\n")
	recipe, _, _ = strings.Cut(recipe, "\n## ")
	dir := t.TempDir()
	copyModule(t, dir, "../../..")
	blocks := regexp.MustCompile("(?s)   ```diff\n(.*?)   ```").FindAllStringSubmatch(recipe, -1)
	require.NotEmpty(t, blocks, "the recipe has no diffs")
	for _, b := range blocks {
		apply := exec.Command("git", "apply", "-")
		apply.Dir, apply.Stdin = dir, strings.NewReader(regexp.MustCompile("(?m)^   ").ReplaceAllString(b[1], ""))
		out, err := apply.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	commands := regexp.MustCompile("`(go test .*?)`").FindAllStringSubmatch(recipe, -1)
	require.NotEmpty(t, commands, "the recipe has no test commands")
	for _, c := range commands {
		test := exec.Command("go", append([]string{"test", "-short", "-timeout=5m"}, strings.Fields(c[1])[2:]...)...)
		test.Dir, test.Env = dir, append(os.Environ(), "GOWORK=off")
		out, err := test.CombinedOutput()
		require.NoError(t, err, "%v: %s", test, out)
	}
}

// copyModule copies a module's sources and test data.
func copyModule(t *testing.T, to, from string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, _ := filepath.Rel(from, path)
		if d.IsDir() {
			if _, err := os.Stat(filepath.Join(path, "go.mod")); name != "." && (err == nil || strings.HasPrefix(name, ".")) {
				return filepath.SkipDir
			}
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		}
		if !strings.Contains(name, "testdata") && !strings.HasPrefix(name, "go.") &&
			!slices.Contains([]string{".go", ".s", ".c", ".h"}, filepath.Ext(name)) {
			return nil
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, name), data, 0o644)
	}))
}
