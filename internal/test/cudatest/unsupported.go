//go:build !linux || !cgo

package cudatest

import (
	"errors"

	"github.com/ringo-ccl/ringo/mem"
)

// Memcpy needs Linux and cgo.
func Memcpy(mem.Memory, []float32) error { return errors.ErrUnsupported }
