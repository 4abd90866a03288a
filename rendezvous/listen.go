package rendezvous

import (
	"context"
	"fmt"
	"net"

	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/internal/env"
)

// listen takes any port for a store, for the ranks of this machine only if there are no others. Of
// RINGO_PORTS it takes the last free one: the ranks begin with the first. needed is how many ports this
// host needs in all.
func listen(ctx context.Context, l Launch, needed int) (net.Listener, error) {
	if l.SingleHost() {
		return connlimit.Listen(ctx, "127.0.0.1", 0, 0)
	}
	first, last, err := env.Ports()
	if err != nil {
		return nil, err
	}
	if have := last - first + 1; last != 0 && have < needed {
		return nil, fmt.Errorf("RINGO_PORTS has %d ports, and this host may need %d: give more, or say how many ranks a host has (RINGO_LOCAL_WORLD_SIZE)", have, needed)
	}
	return connlimit.Listen(ctx, "", last, first)
}
