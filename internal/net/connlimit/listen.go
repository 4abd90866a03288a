package connlimit

import (
	"context"
	"errors"
	"fmt"
	"net"
)

// Listen listens on the first free TCP port in the inclusive range from..to, which may be
// descending. An empty host means all interfaces, and port 0 means an ephemeral port.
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
		if !errors.Is(err, ErrAddrInUse) {
			return nil, fmt.Errorf("listen address %q: %w", host, err)
		}
		if port == to {
			return nil, fmt.Errorf("all ports in %d-%d are in use (%w); widen the port range or unset it",
				min(from, to), max(from, to), err)
		}
	}
}
