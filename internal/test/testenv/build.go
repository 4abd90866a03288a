package testenv

import (
	"fmt"
	"os/exec"
	"path/filepath"
)

// Build compiles the main package in srcDir into dir and returns the path of the executable, which
// is named after srcDir. It needs a Unix shell.
func Build(dir, srcDir string) (program string, err error) {
	srcDir, err = filepath.Abs(srcDir)
	if err != nil {
		return "", err
	}

	program = filepath.Join(dir, filepath.Base(srcDir))

	// Unlike go build, go run keeps the executable in the build cache, so all tests together link it only once.
	build := exec.Command("go", "run", "-exec", `sh -c 'cp "$0" "$PROGRAM"'`, ".")
	build.Dir = srcDir
	build.Env = append(build.Environ(), "PROGRAM="+program)
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", filepath.Base(srcDir), err, out)
	}
	return program, nil
}
