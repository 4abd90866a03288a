//go:build !linux

package workload

import (
	"errors"
	"fmt"
)

func allowedCores() [][]int { return nil }

func restartOn(cpus []int) error {
	return fmt.Errorf("bind to CPUs %v: %w", cpus, errors.ErrUnsupported)
}
