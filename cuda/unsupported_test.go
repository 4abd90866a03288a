//go:build !linux || !cgo

package cuda_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/cuda"
)

func TestOpenInUnsupportedBuild(t *testing.T) {
	_, err := cuda.Open(0)
	assert.ErrorContains(t, err, "CGO_ENABLED=1")

	_, err = cuda.OpenLocal()
	assert.ErrorContains(t, err, "CGO_ENABLED=1")
}
