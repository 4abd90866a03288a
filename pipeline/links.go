package pipeline

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/transport"
)

// Connector opens the connections to peers, lane by lane. The loop calls it when a program first needs them; the peers' loops do so in the
// same collective. One two-way connection for each lane joins two ranks. Its errors name the rank that is not reached. While it waits for
// one, it may tell Runner.Await so.
type Connector func(ctx context.Context, peers []int) (map[int][]transport.Conn, error)

// connections are the connections to the peers of all programs that have run.
type connections struct {
	connect       Connector
	cancelConnect atomic.Pointer[context.CancelCauseFunc] // ends the Connector's work; nil when it has none
	out, in       map[int]*channel                        // by peer
	fingerprints  fingerprints
}

// channelsOf appends the channels of routes to list.
func channelsOf(list []*channel, all map[int]*channel, routes []program.Route) []*channel {
	for _, rt := range routes {
		list = append(list, all[rt.Peer])
	}
	return list
}

// open has connect connect with those of peers that are not connected yet, until stop is raised, and returns them.
func (k *connections) open(ctx context.Context, control *job.Control, peers []int, connect Connector) (missing []int, err error) {
	for _, peer := range peers {
		if k.in[peer] == nil {
			missing = append(missing, peer)
		}
	}
	if len(missing) == 0 {
		return nil, nil
	}
	opening, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	k.cancelConnect.Store(&cancel)
	defer k.cancelConnect.Store(nil)
	if err := control.Aborted(); err != nil { // which has not seen cancel
		return nil, err
	}
	control.SetWaitingFor(missing[0])
	defer control.SetWaitingFor(-1)
	conns, err := connect(opening, missing)
	if err != nil {
		if cause := control.Aborted(); cause != nil {
			return nil, cause
		}
		return nil, err
	}
	for _, peer := range missing {
		lanes := conns[peer]
		if len(lanes) == 0 {
			return nil, fmt.Errorf("pipeline: the program needs rank %d, which is not connected", peer)
		}
		first, err := k.fingerprints.add(peer, len(lanes))
		if err != nil {
			return nil, err
		}
		k.out[peer] = &channel{peer: peer, conns: lanes, fingerprint: first}
		k.in[peer] = &channel{peer: peer, conns: lanes, fingerprint: first + 1}
	}
	return missing, nil
}

// cancel ends the Connector's work because of err.
func (k *connections) cancel(err error) {
	if cancel := k.cancelConnect.Load(); cancel != nil {
		(*cancel)(err)
	}
}

func (k *connections) close() error {
	var errs []error
	for i := range k.fingerprints.pages {
		errs = append(errs, k.fingerprints.pages[i].Close())
	}
	k.fingerprints.pages = nil
	return errors.Join(errs...)
}
