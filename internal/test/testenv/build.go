package testenv

import (
	"fmt"
	"os/exec"
	"path/filepath"
)

// Build compiles the main package in srcDir into dir and returns the path of the executable, which
// is named after srcDir.
func Build(dir, srcDir string) (program string, err error) {
	srcDir, err = filepath.Abs(srcDir)
	if err != nil {
		return "", err
	}

	program = filepath.Join(dir, filepath.Base(srcDir))
	build := exec.Command("go", "build", "-ldflags=-w", "-o", program, ".") // links faster without DWARF
	build.Dir = srcDir
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", filepath.Base(srcDir), err, out)
	}
	return program, nil
}
