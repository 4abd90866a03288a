package main

import (
	"os"
	"testing"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
)

// binary is the path of the ringo executable.
var binary cmdtest.Program

func TestMain(m *testing.M) {
	switch {
	case cmdtest.StartedAs("ringo"):
		main()
	case os.Getenv(scenarioVariable) != "":
		os.Exit(runScenario(os.Getenv(scenarioVariable)))
	default:
		os.Exit(binary.Main(m, "ringo"))
	}
}

// ringo runs the command to completion.
func ringo(t *testing.T, args ...string) cmdtest.Result { return binary.Run(t, args...) }

func TestScripts(t *testing.T) { binary.RunScripts(t) }
