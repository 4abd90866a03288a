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
		list := func(args ...string) []string {
			cmd := exec.Command("go", append([]string{"list"}, args...)...)
			cmd.Dir, cmd.Env = "../../..", append(os.Environ(), "GOOS="+platform, "CGO_ENABLED=1")
			cmd.Stderr = os.Stderr
			out, err := cmd.Output()
			if err != nil {
				t.Fatalf("%v: %v", cmd, err)
			}
			return strings.Fields(string(out))
		}
		public := slices.DeleteFunc(list("./..."), func(pkg string) bool {
			return strings.Contains(pkg, "/internal/")
		})
		if !slices.Contains(public, root+"/allreduce") {
			t.Fatalf("%s: allreduce is missing from the public packages %q", platform, public)
		}
		modules := list(append([]string{"-deps", "-f", "{{with .Module}}{{.Path}}{{end}}"}, public...)...)
		for _, m := range slices.Compact(slices.Sorted(slices.Values(modules))) {
			if !slices.Contains(linked, m) {
				t.Errorf("%s: a program that imports the library links %s", platform, m)
			}
		}
	}
}
