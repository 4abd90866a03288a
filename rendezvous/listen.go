package rendezvous

import (
	"context"
	"fmt"
	"net"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/internal/env"
)

// listen opens a store listener on a free port, on loopback for a single-host job. It searches
// RINGO_PORTS from the top because transports search from the bottom. needed is the total number of
// ports that this host requires.
func listen(ctx context.Context, l Launch, needed int) (net.Listener, error) {
	if l.SingleHost() {
		return connlimit.Listen(ctx, "127.0.0.1", 0, 0)
	}
	first, last, err := env.Ports()
	if err != nil {
		return nil, err
	}
	if have := last - first + 1; last != 0 && have < needed {
		return nil, fmt.Errorf("RINGO_PORTS has %d ports, but this host may need %d; "+
			"widen the range or set RINGO_LOCAL_WORLD_SIZE", have, needed)
	}
	return connlimit.Listen(ctx, "", last, first)
}
