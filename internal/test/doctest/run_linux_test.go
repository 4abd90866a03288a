package doctest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const (
	modulePath = "github.com/ringo-ccl/ringo"

	// pageTimeout ends a page that hangs. It allows for compiling the library on a busy machine.
	pageTimeout = 8 * time.Minute
)

var commands = []string{"ringo", "arbench", "ringsim"}

// binDir holds the commands that builders have compiled.
var binDir string

// builders has a function for each command that compiles it when the first page needs it.
var builders = map[string]func() (program string, err error){}

func TestMain(m *testing.M) {
	var err error
	binDir, err = os.MkdirTemp("", "ringo-doctest")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer os.RemoveAll(binDir)

	for _, name := range commands {
		builders[name] = sync.OnceValues(func() (string, error) {
			return testenv.Build(binDir, filepath.Join(rootDir, "cmd", name))
		})
	}
	m.Run()
}

func TestCommands(t *testing.T) {
	testenv.Long(t)
	var shared sharedModule
	for _, p := range loadPages(t) {
		if !p.isGuide() {
			continue
		}
		t.Run(path.Base(p.path), func(t *testing.T) {
			t.Parallel()
			if err := runPage(t, p, &shared); err != nil {
				t.Error(err)
			}
		})
	}
}

// runPage runs the blocks of p, and returns the steps that failed or printed something else. It adds
// the files that they leave to shared.
func runPage(t *testing.T, p *page, shared *sharedModule) error {
	steps := sessionOf(p)
	if len(steps) == 0 {
		return nil
	}

	// The names of t.TempDir are too long for the Unix sockets that jobs create.
	dir, err := os.MkdirTemp("", "doc")
	require.NoError(t, err)
	defer os.RemoveAll(dir)

	script := scriptOf(steps, dir)
	providePrograms(t, script)
	shellErr := runShell(t, script, dir)

	errs := []error{shared.add(p.path, os.DirFS(dir+"/myjob"))}
	for i, s := range steps {
		// The file is missing after a syntax error, which shellErr describes.
		output, _ := os.ReadFile(fmt.Sprintf("%s/%d.out", dir, i))
		if _, err := os.Stat(fmt.Sprintf("%s/%d.ok", dir, i)); err != nil {
			errs = append(errs, p.errorAt(s.line, "command failed: %v\n%s\n%s", shellErr, s.script, output))
			break
		}
		if missing := firstMissing(s.want, string(output)); missing != "" {
			errs = append(errs, p.errorAt(s.line, "the output lacks %q\n%s\n%s", missing, s.script, output))
		}
	}
	return errors.Join(errs...)
}

// sessionOf returns the steps that a reader of p would take.
func sessionOf(p *page) (steps []step) {
	lastGoFile := 0
	for _, b := range p.blocks {
		if b.file != "" {
			script := fmt.Sprintf("mkdir -p %q\ncat >%q <<'END OF FILE'\n%sEND OF FILE\n", path.Dir(b.file), b.file, b.text)
			steps = append(steps, step{line: b.line, script: script})
		}
		if path.Ext(b.file) == ".go" {
			lastGoFile = b.line
		}
		if b.hasComment() {
			steps = append(steps, usageSteps(b)...)
		} else {
			steps = append(steps, b.steps()...)
		}
	}

	if lastGoFile > 0 {
		// This compiles even the files that no command has used, without the cost of linking.
		steps = append(steps, step{line: lastGoFile, script: "go list -export -test ./...\n"})
	}
	return steps
}

// prelude makes any failure end the script. Its head reads all input, so that no writer gets SIGPIPE.
const prelude = `set -e -o pipefail
head() { command head "$@"; cat >/dev/null; }
`

// scriptOf returns a script in which step N writes its output to dir/N.out, and creates dir/N.ok if it
// succeeds. Testing $? catches a failed "a && b", which set -e ignores.
func scriptOf(steps []step, dir string) string {
	script := prelude
	for i, s := range steps {
		script += fmt.Sprintf("{\n%s} >'%[2]s/%[3]d.out' 2>&1\ntest $? = 0\n: >'%[2]s/%[3]d.ok'\n", s.script, dir, i)
	}
	return script
}

// providePrograms builds the commands that script names, and skips t if it needs a missing launcher.
func providePrograms(t *testing.T, script string) {
	if regexp.MustCompile(`(?m)^mpirun `).MatchString(script) {
		testenv.Need(t, "mpirun", func() error {
			_, err := exec.LookPath("mpirun")
			return err
		})
	}

	for _, name := range commands {
		// ringsim starts ringo without naming it.
		if name == "ringo" || strings.Contains(script, name) {
			_, err := builders[name]()
			require.NoError(t, err)
		}
	}
}

// runShell runs script as a new user whose files are all in dir.
func runShell(t *testing.T, script, dir string) error {
	for _, name := range []string{"home", "tmp", "myjob"} {
		require.NoError(t, os.Mkdir(filepath.Join(dir, name), 0o700))
	}
	env := environment(t, dir)
	createModule(t, dir+"/myjob", env)
	require.NoError(t, os.WriteFile(dir+"/script", []byte(script), 0o600))

	ctx, cancel := context.WithTimeout(t.Context(), pageTimeout)
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", dir+"/script")
	shell.Dir = dir + "/myjob"
	shell.Env = env
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	shell.WaitDelay = time.Second

	output, err := shell.CombinedOutput()
	if shell.Process != nil {
		// End whatever the page has left in the background. A launcher passes the signal on to its ranks.
		_ = syscall.Kill(-shell.Process.Pid, syscall.SIGTERM)
	}
	if err != nil {
		return fmt.Errorf("%w %s", errors.Join(err, ctx.Err()), output)
	}
	return nil
}

// createModule sets up the module in dir with the go commands that the installation guide gives for a checkout. A page
// thus fails if it needs a command that it does not show, such as "go mod tidy".
func createModule(t *testing.T, dir string, env []string) {
	const guide, checkout = "docs/guides/installation.md", "$HOME/ringo"
	root, err := filepath.Abs(rootDir)
	require.NoError(t, err)
	text, err := os.ReadFile(filepath.Join(root, guide))
	require.NoError(t, err)

	blocks := parsePage(guide, string(text)).blocks
	i := slices.IndexFunc(blocks, func(b block) bool { return strings.Contains(b.text, modulePath+"="+checkout) })
	require.GreaterOrEqual(t, i, 0, "%s does not point a module at %s", guide, checkout)

	script := prelude
	for line := range strings.Lines(blocks[i].text) {
		if strings.HasPrefix(line, "go ") {
			script += strings.ReplaceAll(line, checkout, "'"+root+"'")
		}
	}

	shell := exec.CommandContext(t.Context(), "bash", "-c", script)
	shell.Dir = dir
	shell.Env = env
	output, err := shell.CombinedOutput()
	require.NoError(t, err, "%s:%d: %s", guide, blocks[i].line, output)
}

// environment returns the variables of a page. It shares only the programs and the Go caches and settings
// of the caller, so it has its own user key and is not part of the caller's job.
func environment(t *testing.T, dir string) []string {
	configDir, err := os.UserConfigDir()
	require.NoError(t, err)
	env := []string{
		"HOME=" + dir + "/home",
		"TMPDIR=" + dir + "/tmp",
		"PATH=" + binDir + ":" + os.Getenv("PATH"),
		"XDG_CONFIG_HOME=" + configDir, // for the settings of the go command
		"GOPROXY=off", "GOSUMDB=off", "GOTOOLCHAIN=local", "GOWORK=off",

		// Open MPI otherwise refuses to run as root, or more ranks than there are cores.
		"OMPI_ALLOW_RUN_AS_ROOT=1", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1",
		"OMPI_MCA_rmaps_base_oversubscribe=1", "PRTE_MCA_rmaps_default_mapping_policy=:oversubscribe",
	}

	shared := []string{"GOCACHE", "GOMODCACHE", "GOFLAGS", "CGO_ENABLED"}
	output, err := exec.Command("go", append([]string{"env"}, shared...)...).Output()
	require.NoError(t, err)
	values := strings.Split(string(output), "\n")
	for i, name := range shared {
		env = append(env, name+"="+values[i])
	}
	return env
}

// firstMissing returns the first pattern that matches no line of output after the previous match, or "".
func firstMissing(patterns []string, output string) string {
	lines := strings.Split(output, "\n")
	for _, pattern := range patterns {
		pattern = squeeze(pattern)
		if pattern == "" || pattern == "..." {
			continue
		}

		parts := strings.Split(pattern, "...")
		for i, part := range parts {
			parts[i] = regexp.QuoteMeta(strings.TrimSpace(part))
		}
		wanted := regexp.MustCompile("^" + strings.Join(parts, ".*") + "$")

		i := slices.IndexFunc(lines, func(line string) bool { return wanted.MatchString(squeeze(line)) })
		if i < 0 {
			return pattern
		}
		lines = lines[i+1:]
	}
	return ""
}

// squeeze leaves one space between the words of line.
func squeeze(line string) string {
	return strings.Join(strings.Fields(line), " ")
}

func TestRunningDetectsProblems(t *testing.T) {
	testenv.Long(t)
	for _, c := range []struct{ text, want string }{
		{"<!-- file: d/a -->\n```text\n$x\n```\n```sh\ncd d\n```\n```console\n$ cat \\\n a\n$x\n```", ""},
		{"```console\n$ seq 100000 | head -n 200\n1\n...\n1...9\n```", ""},
		{"<!-- needs: luck -->\n```sh\nfalse\n```", ""},
		{"```sh\nfalse\ntrue\n```", "README.md:1: command failed"},
		{"```sh\nfalse | cat\n```", "command failed"},
		{"```sh\nif\n```", "syntax error"},
		{"```console\n$ true\n$ false && true\n```", "README.md:3: command failed"},
		{"```console\n$ seq 2\n2\n1\n```", `lacks "1"`},
		{"```console\n$ echo 12\n1\n```", `lacks "1"`},
		{"<!-- file: a.go -->\n```go\npackage a\nvar _ = b\n```", "undefined: b"},
		{"<!-- file: a/a.go -->\n```go\npackage a\nimport _ \"" + modulePath + "/reduce\"\n```", "is replaced but not required"},
		{"```sh\ntouch main.go\n```", "main.go is at the top"},
	} {
		assertProblem(t, c.want, runPage(t, parsePage("README.md", c.text), new(sharedModule)), c.text)
	}
}
