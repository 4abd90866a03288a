package archtest

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// linked lists the only modules that importing the library may add to a program.
var linked = []string{root, "golang.org/x/sys"}

// listModules are the arguments with which "go list" prints the module of each dependency.
var listModules = []string{"-deps", "-f", "{{with .Module}}{{.Path}}{{end}}"}

// modulesOf returns the modules that importing the packages adds to a program for the given GOOS.
func modulesOf(t *testing.T, platform string, packages ...string) []string {
	modules := goList(t, platform, slices.Concat(listModules, packages)...)
	slices.Sort(modules)
	return slices.Compact(modules)
}

func TestAllreduceLinksOnlySys(t *testing.T) {
	assert.Equal(t, linked, modulesOf(t, "linux", "./allreduce"))
}

// notLibrary matches the packages of the root module that are internal or may link other modules.
var notLibrary = regexp.MustCompile(`/internal/|^` + root + `/(bench|sim|placement/inventory)(/|$)`)

// TestRuntimeDependencies checks the transitive dependencies of allreduce and the library's other packages.
func TestRuntimeDependencies(t *testing.T) {
	testenv.Long(t)
	for _, platform := range []string{"linux", "darwin"} {
		public := slices.DeleteFunc(goList(t, platform, "-find", "./..."), notLibrary.MatchString)
		if !slices.Contains(public, root+"/allreduce") {
			t.Fatalf("%s: allreduce is missing from the public packages %q", platform, public)
		}

		assert.Equal(t, linked, modulesOf(t, platform, public...), platform)
	}
}

// TestRingoCommandStaysSmall checks that the command in production images links none of the large
// packages that only measurement and simulation need.
func TestRingoCommandStaysSmall(t *testing.T) {
	testenv.Long(t)
	list := exec.Command("go", "list", "-deps", "./ringo")
	list.Dir = rootDir + "/cmd"
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("%v: %v", list, err)
	}

	for _, pkg := range strings.Fields(string(out)) {
		for _, unwanted := range []string{"gonum.org/v1/plot", root + "/sim"} {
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
