//go:build !unix

package tcp

import (
	"context"
	"fmt"
	"runtime"

	"github.com/ringo-ccl/ringo/transport"
)

func open(context.Context, Config, transport.Identity) (transport.Transport, error) {
	err := fmt.Errorf("%w on %s: requires Linux or macOS; "+
		"run the ranks as goroutines of one process with the inproc transport, or use Linux, for example in WSL 2",
		transport.ErrNotSupported, runtime.GOOS)
	return nil, &transport.OpError{Transport: Name, Op: "open", Peer: -1, Err: err}
}
