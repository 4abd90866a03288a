package cmdtest

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// Main sets p to an executable of the command in the working directory, runs the tests and returns their
// exit status. To save linking the command again, that executable is the test binary under the given name,
// so TestMain must first call main if [StartedAs] reports true.
func (p *Program) Main(m *testing.M, name string) int {
	dir, err := os.MkdirTemp("", name)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)

	path, err := install(dir, name)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	*p = Program(path)

	catchIgnoredSignals()
	return m.Run()
}

// catchIgnoredSignals gives child processes the default actions of the signals that a shell's background job
// or nohup ignores. A child inherits that a signal is ignored, but not that it is caught.
func catchIgnoredSignals() {
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGHUP} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}

// StartedAs reports whether this process was started as the command with the given name.
func StartedAs(name string) bool { return filepath.Base(os.Args[0]) == name }

// install creates the command's executable in dir and returns its path.
func install(dir, name string) (string, error) {
	// An instrumented binary takes a second to exit, or prints warnings.
	if testenv.Race || testing.CoverMode() != "" {
		return testenv.Build(dir, ".")
	}

	// A symbolic link would not do, because the commands start themselves by their resolved path.
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	content, err := os.ReadFile(self)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, name)
	return path, os.WriteFile(path, content, 0o755)
}
