package archtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// runChecks runs a script like .ci/run in a temporary tree. Its two checks have the given bodies.
func runChecks(t *testing.T, first, second string, args ...string) (output string, status int) {
	const script = `source "$(dirname "$0")/lib.sh"
RINGO_TEST_SEED=1
check_first() {
  %s
}
check_second() {
  %s
}
select_checks "$@"
for name in $checks; do
  run_check "$name"
done
report
`
	dir := filepath.Join(t.TempDir(), ".ci")
	require.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Join(rootDir, ".ci"))))
	path := filepath.Join(dir, "run")
	require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, script, first, second), 0o700))

	cmd := exec.Command("bash", append([]string{path}, args...)...)
	text, err := cmd.CombinedOutput()
	require.NotNil(t, cmd.ProcessState, err)
	return string(text), cmd.ProcessState.ExitCode()
}

func TestRunnerReportsFailures(t *testing.T) {
	for name, body := range map[string]string{
		"last command":      "false",
		"earlier command":   "false; true",
		"function":          "f() { false; true; }; f",
		"subshell":          "(false; true)",
		"pipeline":          "false | cat; true",
		"substitution":      "echo $(false)",
		"other directory":   "within / false; true",
		"missing directory": "within nowhere true; true",
		"unset variable":    "echo $unset; true",
		"exit":              "exit 3",
		"failed test":       "go() { return 1; }; go_test; true",
		"no test selected":  "go() { echo 'ok  p 0.1s [no tests to run]'; }; go_test; true",
	} {
		t.Run(name, func(t *testing.T) {
			output, status := runChecks(t, body, "true")

			assert.Equal(t, 1, status)
			assert.Regexp(t, `== results.*\nFAIL +first .*\nok +second .*\n$`, output)
		})
	}
}

func TestRunnerIgnoresOtherRuns(t *testing.T) {
	// Between the failure and the report, another run passes the same check.
	output, status := runChecks(t, "[ -v RERUN ]", `RERUN=1 bash "$script" first`)

	assert.Equal(t, 1, status)
	assert.Regexp(t, `== results.*\nFAIL +first .*\nok +second .*\n$`, output)
}

func TestRunnerIgnoresInheritedSettings(t *testing.T) {
	inherited := map[string]string{"GOFLAGS": "-short", "CGO_ENABLED": "0", "MAKEFLAGS": "i", "RINGO_ALGORITHM": "ring"}
	for name, value := range inherited {
		t.Setenv(name, value)
	}

	const printSettings = "env | grep -E '^(GOFLAGS|CGO_ENABLED|MAKEFLAGS|RINGO_)'; false" // a failure shows the log
	output, _ := runChecks(t, printSettings, "true")
	require.Contains(t, output, "RINGO_TEST_REQUIRE=all")
	for name, value := range inherited {
		assert.NotContains(t, output, name+"="+value)
	}
}

func TestRunnerSelectsChecks(t *testing.T) {
	output, status := runChecks(t, "false", "true", "second")
	assert.Equal(t, 0, status)
	assert.NotContains(t, output, "first")

	output, status = runChecks(t, "true", "true", "first", "third")
	assert.Equal(t, 2, status)
	assert.Contains(t, output, "unknown check 'third'; want one of: first second")
}
