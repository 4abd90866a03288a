package main

import (
	"os"
	"testing"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// binary is the path of the ringo executable built by TestMain.
var binary cmdtest.Program

func TestMain(m *testing.M) { os.Exit(testMain(m)) }

func testMain(m *testing.M) int {
	if scenario := os.Getenv(scenarioVariable); scenario != "" {
		return runScenario(scenario)
	}

	dir, err := os.MkdirTemp("", "ringo")
	if err != nil {
		return exitCode(err)
	}
	defer os.RemoveAll(dir)
	path, err := testenv.Build(dir, ".")
	if err != nil {
		return exitCode(err)
	}

	binary = cmdtest.Program(path)
	return m.Run()
}

// ringo runs the command to completion.
func ringo(t *testing.T, args ...string) cmdtest.Result { return binary.Run(t, args...) }
