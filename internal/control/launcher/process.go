package launcher

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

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
	environ, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return Launch{}, false, fmt.Errorf("%w: %w", ErrNoEnvironment, err)
	}
	variables := map[string]string{}
	for v := range strings.SplitSeq(string(environ), "\x00") {
		name, value, _ := strings.Cut(v, "=")
		variables[name] = value
	}
	for _, name := range []string{"RINGO_TOKEN_FILE", "RINGO_TLS_CERT", "RINGO_TLS_KEY", "RINGO_TLS_CA"} {
		if file := variables[name]; file != "" && !filepath.IsAbs(file) {
			variables[name] = fmt.Sprintf("/proc/%d/cwd/%s", pid, file)
		}
	}
	m := localMachine(p.Parent)
	m.tempDir = cmp.Or(variables["TMPDIR"], "/tmp")
	return fromEnv(environment{get: func(name string) string { return variables[name] }, machine: m})
}
