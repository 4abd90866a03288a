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

// The recipe is a numbered list, so its code blocks are indented by three spaces.
var (
	recipeDiff     = regexp.MustCompile("(?s)   ```diff\n(.*?)   ```")
	recipeIndent   = regexp.MustCompile("(?m)^   ")
	recipeTestArgs = regexp.MustCompile("`go test (.*?)`")
)

// TestRecipe applies the "Add a collective" recipe from CONTRIBUTING.md to a copy of the root
// module and runs the tests that the recipe names.
func TestRecipe(t *testing.T) {
	testenv.Long(t)
	text, err := os.ReadFile(filepath.Join(rootDir, "CONTRIBUTING.md"))
	require.NoError(t, err)
	_, recipe, _ := strings.Cut(string(text), "### Add a collective\n")
	recipe, _, _ = strings.Cut(recipe, "\n## ")

	dir := t.TempDir()
	copyModule(t, dir, rootDir)

	diffs := recipeDiff.FindAllStringSubmatch(recipe, -1)
	require.NotEmpty(t, diffs, "the recipe has no diffs")
	for _, match := range diffs {
		applyDiff(t, dir, recipeIndent.ReplaceAllString(match[1], ""))
	}

	commands := recipeTestArgs.FindAllStringSubmatch(recipe, -1)
	require.NotEmpty(t, commands, "the recipe has no test commands")
	for _, match := range commands {
		goTest(t, dir, strings.Fields(match[1]))
	}
}

func applyDiff(t *testing.T, dir, diff string) {
	t.Helper()
	cmd := exec.Command("git", "apply", "-")
	cmd.Dir = dir
	cmd.Stdin = strings.NewReader(diff)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func goTest(t *testing.T, dir string, args []string) {
	t.Helper()
	cmd := exec.Command("go", append([]string{"test", "-v", "-timeout=5m"}, args...)...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOWORK=off") // the copy lacks the other modules
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%v: %s", cmd, out)
	require.Contains(t, string(out), "--- PASS", "%v has skipped all tests", cmd)
}

// copyModule copies a module's sources and test data.
func copyModule(t *testing.T, to, from string) {
	t.Helper()
	err := filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, _ := filepath.Rel(from, path)

		if d.IsDir() {
			foreign := isModule(path) || strings.HasPrefix(name, ".")
			if foreign && name != "." {
				return filepath.SkipDir
			}
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		}

		if !isNeededByTests(name) {
			return nil
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, name), data, 0o644)
	})
	require.NoError(t, err)
}

func isModule(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err == nil
}

// isNeededByTests reports whether "go test" may read the file with the given path in a module.
func isNeededByTests(name string) bool {
	source := slices.Contains([]string{".go", ".s", ".c", ".h"}, filepath.Ext(name))
	moduleFile := strings.HasPrefix(name, "go.") // such as go.mod and go.sum
	return source || moduleFile || strings.Contains(name, "testdata")
}
