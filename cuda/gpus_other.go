//go:build !linux || !cgo

package cuda

import (
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
)

func gpus() ([]GPU, error) {
	return nil, fmt.Errorf("cuda: %w: listing GPUs requires Linux and cgo", transport.ErrNotSupported)
}
