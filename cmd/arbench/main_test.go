package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

// binary is the path of the arbench executable.
var binary cmdtest.Program

func TestMain(m *testing.M) {
	switch {
	case cmdtest.StartedAs("arbench"):
		main()
	case os.Getenv(sleeperVariable) != "":
		os.Exit(startSleeper())
	default:
		os.Exit(binary.Main(m, "arbench"))
	}
}

// sleeperVariable makes the test binary run startSleeper.
const sleeperVariable = "ARBENCH_TEST_SLEEPER"

// startSleeper runs sleep(1) with the process attributes of a rank and waits for it.
func startSleeper() int {
	runtime.LockOSThread() // the child is killed when this thread exits
	cmd := exec.Command("sleep", "600")
	cmd.SysProcAttr = ranks.SysProcAttr()
	if err := cmd.Start(); err != nil {
		return 1
	}
	fmt.Println("started")
	_ = cmd.Wait()
	return 0
}

// arbench runs the command to completion.
func arbench(t *testing.T, args ...string) cmdtest.Result { return binary.Run(t, args...) }

// rows splits the non-comment lines of table into fields.
func rows(table string) [][]string {
	var all [][]string
	for line := range strings.Lines(table) {
		if !strings.HasPrefix(line, "#") {
			all = append(all, strings.Fields(line))
		}
	}
	return all
}
