package archtest

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// linked are the modules that a program may get with the library.
var linked = []string{root, "golang.org/x/sys"}

// TestProgramsLinkLittle asks the go command what comes with each package that others can import. What tests import does not.
func TestProgramsLinkLittle(t *testing.T) {
	for _, platform := range []string{"linux", "darwin"} {
		list := func(args ...string) []string {
			cmd := exec.Command("go", append([]string{"list"}, args...)...)
			cmd.Dir, cmd.Env = "../..", append(os.Environ(), "GOOS="+platform, "CGO_ENABLED=1")
			cmd.Stderr = os.Stderr
			out, err := cmd.Output()
			if err != nil {
				t.Fatalf("%v: %v", cmd, err)
			}
			return strings.Fields(string(out))
		}
		public := slices.DeleteFunc(list("./..."), func(pkg string) bool {
			return strings.Contains(pkg, "/internal/") || strings.HasSuffix(pkg, "internal/e2e")
		})
		if !slices.Contains(public, root+"/allreduce") {
			t.Fatalf("%s: the library is not among %q", platform, public)
		}
		modules := list(append([]string{"-deps", "-f", "{{with .Module}}{{.Path}}{{end}}"}, public...)...)
		for _, m := range slices.Compact(slices.Sorted(slices.Values(modules))) {
			if !slices.Contains(linked, m) {
				t.Errorf("%s: a program that imports the library links %s", platform, m)
			}
		}
	}
}
