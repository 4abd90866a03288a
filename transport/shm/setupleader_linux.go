package shm

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// statusDelay is how long the leader waits before it queries the followers that have not connected.
// Host.Crowding stretches it, because each query costs a handshake.
const statusDelay = 200 * time.Millisecond

// leader is the leader's side of the protocol at [setup]. It has two rounds, and in each of them a
// goroutine talks to each follower, so that a slow follower does not hide the failure of another:
//
//	                  every follower                 every follower
//	                  has sent its arena             has acknowledged
//	collecting arenas ----------------> sending them ----------------> success
//	        |                                |
//	        +--------------------------------+-----------------------> failure
//	                   the first error, or the end of the context
//
// Only the goroutine of Map accesses conns. A goroutine of the first round writes its follower's
// element of setup.arenas, which Map reads after receiving its result or waiting for it.
type leader struct {
	*setup
	followers []int
	conns     map[int]*net.UnixConn // by rank
	results   chan error            // the outcome of each round with a follower, and failed status queries
	wg        sync.WaitGroup        // all goroutines that send to results
}

// lead runs the leader's side of the protocol, except for the final message, which Map sends.
func (s *setup) lead(ctx context.Context) error {
	fd, err := createControlFile(s.t.cfg, len(s.ranks), s.controlSize)
	if err != nil {
		return err
	}
	if err := s.openControl(fd); err != nil {
		return err
	}

	// With room for two rounds and a status query per follower, no goroutine blocks on results after
	// runRounds has stopped receiving.
	l := &leader{
		setup:     s,
		followers: s.ranks[1:],
		conns:     map[int]*net.UnixConn{},
		results:   make(chan error, 3*len(s.ranks)),
	}

	// The goroutines use the control file and the arenas, so they must end before Map releases those.
	ctx, cancel := context.WithCancel(ctx)
	defer l.wg.Wait()
	defer cancel()
	return l.runRounds(ctx)
}

// runRounds handles connections and replies until both rounds are complete.
func (l *leader) runRounds(ctx context.Context) error {
	statusTimer := time.NewTimer(statusDelay * time.Duration(l.t.Host().Crowding()))
	defer statusTimer.Stop()

	const rounds = 2
	replies := 0
	for replies < rounds*len(l.followers) {
		select {
		case <-l.t.local.connReady:
			if err := l.startFirstRound(ctx); err != nil {
				return err
			}

		case err := <-l.results:
			if ctx.Err() != nil { // err may only be a consequence of that
				return l.interrupted(ctx)
			}
			if err != nil {
				return err
			}
			replies++
			if replies == len(l.followers) {
				l.startSecondRound(ctx)
			}

		case <-statusTimer.C:
			l.queryMissing(ctx)

		case <-ctx.Done():
			return l.interrupted(ctx)
		}
	}
	return nil
}

// startFirstRound starts collecting the arenas of the followers that have newly connected.
func (l *leader) startFirstRound(ctx context.Context) error {
	for _, c := range l.t.local.newConns() {
		i := slices.Index(l.ranks, c.rank)
		isFollower := i > 0
		if !isFollower || l.conns[c.rank] != nil {
			return l.wrap(c.rank, fmt.Errorf("%w: not a local peer, or connected twice", transport.ErrProtocol))
		}

		l.conns[c.rank] = c.nc
		l.startExchange(ctx, c.rank, func(nc *net.UnixConn) error { return l.collectArena(nc, i) })
	}
	return nil
}

// startSecondRound starts sending all arenas to every follower.
func (l *leader) startSecondRound(ctx context.Context) {
	fds := l.exportArenas()
	l.setStage(stageArenas)
	for _, rank := range l.followers {
		l.startExchange(ctx, rank, func(nc *net.UnixConn) error { return l.sendArenas(nc, fds) })
	}
}

// startExchange runs one round with a follower in the background, and sends its outcome to l.results.
func (l *leader) startExchange(ctx context.Context, rank int, round func(*net.UnixConn) error) {
	nc := l.conns[rank]
	l.wg.Go(func() {
		// Interrupt only reads, so that Map can still send its result on this connection.
		stop := context.AfterFunc(ctx, func() { nc.SetReadDeadline(time.Now()) })
		defer stop()

		err := round(nc)
		l.results <- l.wrap(rank, err)
	})
}

// collectArena sends the control file to the follower with local index i and receives its arena.
func (l *leader) collectArena(nc *net.UnixConn, i int) error {
	if err := l.t.checkUser(nc); err != nil {
		return err
	}
	msg := setupMsg{kind: msgFile, controlSize: l.controlSize}
	if err := msg.send(nc, l.file.fd); err != nil {
		return err
	}

	_, fds, err := l.expect(nc, msgArenas, 1)
	if err != nil {
		return err
	}
	l.arenas[i], err = importArena(file{cfg: l.t.cfg, fd: fds[0]})
	return err
}

// exportArenas returns the descriptors of the distinct arenas and stores each rank's index into
// that list in its header. Ranks in the same process have the same arena.
func (l *leader) exportArenas() []int {
	var fds []int
	for i, a := range l.arenas {
		index := slices.Index(fds, a.fd)
		if index < 0 {
			index = len(fds)
			fds = append(fds, a.fd)
		}
		atomic.StoreUint64(&l.file.header(i).arenaIndex, uint64(index))
	}
	return fds
}

// sendArenas sends all arenas to a follower and waits for its acknowledgment.
func (l *leader) sendArenas(nc *net.UnixConn, fds []int) error {
	msg := setupMsg{kind: msgArenas}
	if err := msg.send(nc, fds...); err != nil {
		return err
	}
	return l.expectReady(nc)
}

// queryMissing starts a status query for each follower that has not connected. Only a failure goes to
// l.results, where a nil would count as a reply.
func (l *leader) queryMissing(ctx context.Context) {
	for _, rank := range l.followers {
		if l.conns[rank] != nil {
			continue
		}
		l.wg.Go(func() {
			if err := l.queryStatus(ctx, rank); err != nil {
				l.results <- err
			}
		})
	}
}

// queryStatus returns an error if a follower has died or its Map has failed, for example because it
// cannot connect to the leader. If the follower is only late, queryStatus blocks until ctx is done.
func (l *leader) queryStatus(ctx context.Context, rank int) error {
	nc, err := l.t.dialSetup(ctx, rank, l.addrs[rank], statusIndex)
	if err != nil {
		return l.t.OpError("map", rank, err)
	}
	defer nc.Close()
	stop := interruptWhenDone(ctx, nc)
	defer stop()

	err = l.expectReady(nc)
	return l.wrap(rank, err)
}
