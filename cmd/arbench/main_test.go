package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// binary is the path of the arbench executable built by TestMain.
var binary string

func TestMain(m *testing.M) { os.Exit(testMain(m)) }

func testMain(m *testing.M) int {
	if os.Getenv(sleeperVariable) != "" {
		return startSleeper()
	}
	if scenario := os.Getenv(scenarioVariable); scenario != "" {
		return runScenario(scenario)
	}
	dir, err := os.MkdirTemp("", "arbench")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	if binary, err = testenv.Build(dir, "."); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// sleeperVariable makes the test binary run startSleeper.
const sleeperVariable = "ARBENCH_TEST_SLEEPER"

// startSleeper runs sleep(1) with the process attributes of a rank and waits for it.
func startSleeper() int {
	runtime.LockOSThread()
	cmd := exec.Command("sleep", "60")
	cmd.SysProcAttr = ranks.SysProcAttr()
	if err := cmd.Start(); err != nil {
		return 1
	}
	fmt.Println("started")
	_ = cmd.Wait()
	return 0
}

// command returns an arbench command whose environment has no launcher variables.
func command(t *testing.T, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = t.TempDir()
	for _, name := range []string{"PATH", "HOME", "TMPDIR"} {
		cmd.Env = append(cmd.Env, name+"="+os.Getenv(name))
	}
	return cmd
}

// result holds the exit status and output of a finished command.
type result struct {
	status         int
	stdout, stderr string
}

// arbench runs the command to completion.
func arbench(t *testing.T, args ...string) result { return finished(t, command(t, args...)) }

func finished(t *testing.T, cmd *exec.Cmd) result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	_ = cmd.Run() // the status is read from ProcessState
	if cmd.ProcessState == nil {
		t.Fatalf("%v did not start", cmd)
	}
	return result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
}

// rows splits the non-comment lines of table into fields.
func rows(table string) (all [][]string) {
	for line := range strings.Lines(table) {
		if !strings.HasPrefix(line, "#") {
			all = append(all, strings.Fields(line))
		}
	}
	return all
}
