//go:build !linux || !cgo

package ibv

import "fmt"

// Load always returns an error that wraps ErrNoLibrary, because this build has no RDMA support.
func Load() error {
	return fmt.Errorf("%w: RDMA requires Linux and cgo; build for Linux with CGO_ENABLED=1", ErrNoLibrary)
}
