package archtest

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// linked lists the only modules that importing the library may add to a program.
var linked = []string{root, "golang.org/x/sys"}

// TestRuntimeDependencies checks the transitive dependencies of all public packages.
func TestRuntimeDependencies(t *testing.T) {
	for _, platform := range []string{"linux", "darwin"} {
		public := slices.DeleteFunc(goList(t, platform, "./..."), func(pkg string) bool {
			return strings.Contains(pkg, "/internal/")
		})
		if !slices.Contains(public, root+"/allreduce") {
			t.Fatalf("%s: allreduce is missing from the public packages %q", platform, public)
		}

		listModules := []string{"-deps", "-f", "{{with .Module}}{{.Path}}{{end}}"}
		modules := goList(t, platform, slices.Concat(listModules, public)...)
		slices.Sort(modules)
		for _, module := range slices.Compact(modules) {
			if !slices.Contains(linked, module) {
				t.Errorf("%s: a program that imports the library links %s", platform, module)
			}
		}
	}
}

// TestRingoCommandStaysSmall checks that the command in production images links none of the large
// packages that only measurement and simulation need.
func TestRingoCommandStaysSmall(t *testing.T) {
	list := exec.Command("go", "list", "-deps", "./ringo")
	list.Dir = rootDir + "/cmd"
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("%v: %v", list, err)
	}

	for _, pkg := range strings.Fields(string(out)) {
		for _, unwanted := range []string{"gonum.org/v1/plot", root + "/observe/view", root + "/sim"} {
			if pkg == unwanted {
				t.Errorf("the ringo command links %s", pkg)
			}
		}
	}
}

// goList runs "go list" in the root module for the given GOOS and returns the words that it prints.
func goList(t *testing.T, platform string, args ...string) []string {
	t.Helper()
	cmd := exec.Command("go", append([]string{"list"}, args...)...)
	cmd.Dir = rootDir
	cmd.Env = append(os.Environ(), "GOOS="+platform, "CGO_ENABLED=1")
	cmd.Stderr = os.Stderr

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v", cmd, err)
	}
	return strings.Fields(string(out))
}
