//go:build !linux || !cgo

package verbs

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

func open(_ context.Context, _ Config, _ transport.Identity) (transport.Transport, error) {
	err := fmt.Errorf("%w: %w", transport.ErrNotSupported, ibv.Load())
	return nil, &transport.OpError{Transport: Name, Op: "open", Peer: -1, Err: err}
}
