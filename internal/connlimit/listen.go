package connlimit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
)

// Listen listens on the first free port on the way from one to another, at a host's address; "" is all
// addresses. Port 0 is any.
func Listen(ctx context.Context, host string, from, to int) (net.Listener, error) {
	var lc net.ListenConfig
	step := 1
	if to < from {
		step = -1
	}
	for port := from; ; port += step {
		l, err := lc.Listen(ctx, "tcp", net.JoinHostPort(host, fmt.Sprint(port)))
		if err == nil {
			return l, nil
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			return nil, fmt.Errorf("listen address %q: %w", host, err)
		}
		if port == to {
			return nil, fmt.Errorf("every port of %d-%d is taken (%w); widen the port range or leave it out", min(from, to), max(from, to), err)
		}
	}
}
