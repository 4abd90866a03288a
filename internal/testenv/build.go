package testenv

import (
	"fmt"
	"os/exec"
	"path/filepath"
)

// Build builds the program in a folder of the repository, for a test to start. It puts it into dir, under the folder's name,
// and returns its path.
func Build(dir, srcDir string) (program string, err error) {
	if srcDir, err = filepath.Abs(srcDir); err != nil {
		return "", err
	}
	program = filepath.Join(dir, filepath.Base(srcDir))
	build := exec.Command("go", "build", "-o", program, ".")
	build.Dir = srcDir
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", filepath.Base(srcDir), err, out)
	}
	return program, nil
}
