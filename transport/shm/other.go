//go:build !linux

package shm

import (
	"fmt"
	"runtime"

	"github.com/ringo-ccl/ringo/transport"
)

func open(cfg Config, id transport.Identity) (transport.Transport, error) {
	err := fmt.Errorf("%w on %s: requires Linux; allow another transport", transport.ErrNotSupported, runtime.GOOS)
	return nil, &transport.OpError{Transport: Name, Op: "open", Peer: -1, Err: err}
}
