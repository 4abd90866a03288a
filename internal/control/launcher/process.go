package launcher

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// ErrNoEnvironment indicates that a process does not exist or may not be inspected.
var ErrNoEnvironment = errors.New("cannot read the environment of the process")

// OfProcess is like FromEnv for the environment with which another process was started. It needs /proc.
func OfProcess(pid int) (Launch, bool, error) {
	p, err := hostinfo.ReadProcess(strconv.Itoa(pid))
	if err != nil {
		return Launch{}, false, fmt.Errorf("%w: %w", ErrNoEnvironment, err)
	}
	variables, err := readEnviron(pid)
	if err != nil {
		return Launch{}, false, fmt.Errorf("%w: %w", ErrNoEnvironment, err)
	}

	// Relative paths refer to that process's working directory.
	for _, name := range []string{"RINGO_TOKEN_FILE", "RINGO_TLS_CERT", "RINGO_TLS_KEY", "RINGO_TLS_CA"} {
		file := variables[name]
		if file != "" && !filepath.IsAbs(file) {
			variables[name] = fmt.Sprintf("/proc/%d/cwd/%s", pid, file)
		}
	}

	e := environment{
		get:     func(name string) string { return variables[name] },
		machine: localMachine(p.Parent),
	}
	e.machine.tempDir = tempDir(variables)
	return fromEnv(e)
}

// UserKeyOf returns the user key that another process uses, or nil if it has not created one. That process
// may have another home directory than this one.
func UserKeyOf(pid int) ([]byte, error) {
	variables, err := readEnviron(pid)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoEnvironment, err)
	}
	info, err := os.Stat(fmt.Sprint("/proc/", pid))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoEnvironment, err)
	}

	user := auth.User{ID: auth.OwnerOf(info), Home: variables["HOME"], Temp: tempDir(variables)}
	return user.ExistingKey()
}

// tempDir returns what os.TempDir returns in a process with the given variables.
func tempDir(variables map[string]string) string { return cmp.Or(variables["TMPDIR"], "/tmp") }

// readEnviron returns the variables with which a process was started.
func readEnviron(pid int) (map[string]string, error) {
	environ, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return nil, err
	}

	variables := map[string]string{}
	for v := range strings.SplitSeq(string(environ), "\x00") {
		name, value, _ := strings.Cut(v, "=")
		variables[name] = strings.TrimSpace(value) // as env.Get has done in that process
	}
	return variables, nil
}
