package shm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Lanes of the temporary connections that Map uses.
const (
	joinLane   = stream.FirstDivertedLane + iota // follower to leader
	statusLane                                   // leader to a follower that has not connected
)

// statusDelay is how long the leader waits before it queries the followers that have not connected.
const statusDelay = 200 * time.Millisecond

// Values of header.stage. They identify the stragglers if Map times out.
const (
	stageControl = iota + 1 // the rank has mapped the control file
	stageArenas             // the rank has the arenas of all local ranks
)

// setup is the state of one call to Map. The lowest local rank is the leader. Each of the others,
// the followers, connects to it and exchanges these messages:
//
//	leader    msgOffer   the control file
//	follower  msgArenas  its own arena
//	leader    msgArenas  all distinct arenas, once every follower has replied
//	follower  msgReady
//	leader    msgReady   once every follower has replied
//
// Either side may send msgUnsupported or msgLost instead. The leader forwards the first failure to
// all followers, so that every rank returns the same error.
type setup struct {
	t           *Transport
	addrs       map[int]string
	ranks       []int // ascending
	me          int   // index of this rank in ranks
	controlSize int   // in bytes, rounded up to whole pages
	file        *controlFile
	arenas      []*arena // one reference for each of ranks
}

// Map implements [transport.SharedMemory].
func (t *Transport) Map(ctx context.Context, localRanks map[int]string, controlSize int) error {
	g, id := &t.local, t.Identity()
	if g.controls != nil {
		return t.OpError("map", -1, fmt.Errorf("%w: Map was already called", transport.ErrInvalid))
	}
	ranks := slices.Sorted(maps.Keys(localRanks))
	me := slices.Index(ranks, id.Rank)
	if me < 0 {
		return t.OpError("map", -1, fmt.Errorf("%w: local ranks %v do not include rank %d", transport.ErrInvalid, ranks, id.Rank))
	}
	g.controls = make([][]byte, id.WorldSize)
	g.spinner = spinwait.Spinner{
		MaxSpin:        transport.SpinDuration,
		Oversubscribed: len(ranks) > runtime.NumCPU(),
		MaxIdleYields:  4,
		OnContention:   t.MoveToHomeCPU,
	}
	g.firstSleep = minSleep * time.Duration(max(1, id.WorldSize/(sleepersPerCPU*runtime.NumCPU())))
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if !g.beginSetup(cancel) {
		return t.OpError("map", -1, transport.ErrClosed)
	}
	s := &setup{
		t: t, addrs: localRanks, ranks: ranks, me: me,
		controlSize: roundToPages(controlSize), arenas: make([]*arena, len(ranks)),
	}
	err := s.run(ctx)
	if err == nil {
		err = g.attach(s, controlSize)
	}
	if ctx.Err() == nil { // otherwise each peer times out too and identifies the straggler itself
		g.finishSetup(s.resultOf(err))
	}
	if err != nil {
		if s.file != nil {
			_ = s.file.close()
		}
		for _, a := range s.arenas {
			a.release()
		}
	}
	return s.wrap(-1, err)
}

func (s *setup) run(ctx context.Context) (err error) {
	// A follower needs two connections, its arena and the control file twice. If it later lacks
	// descriptors for its peers' arenas, it can report that on the open connection.
	role, descriptors := s.follow, 5
	if s.me == 0 {
		role, descriptors = s.lead, 3*len(s.ranks)+2 // two connections and an arena per rank
	}
	if err := checkDescriptors(descriptors); err != nil {
		return err
	}
	if s.arenas[s.me], err = processArena(s.t.cfg); err != nil {
		return err
	}
	return role(ctx)
}

// wrap attributes err to peer, unless err is nil or already an *OpError.
func (s *setup) wrap(peer int, err error) error {
	if err == nil || errors.As(err, new(*transport.OpError)) {
		return err
	}
	return s.t.OpError("map", peer, err)
}

// resultOf returns the message that reports err, or success if err is nil, to the peers.
func (s *setup) resultOf(err error) setupMsg {
	msg := setupMsg{kind: msgReady, rank: s.ranks[s.me]}
	if err == nil {
		return msg
	}
	if op := (*transport.OpError)(nil); errors.As(err, &op) {
		err = op.Err
		if op.Peer >= 0 {
			msg.rank = op.Peer
		}
	}
	msg.kind, msg.text = msgLost, err.Error()
	if errors.Is(err, transport.ErrNotSupported) {
		msg.kind, msg.text = msgUnsupported, strings.TrimPrefix(msg.text, transport.ErrNotSupported.Error()+": ")
	}
	return msg
}

// expect receives a message of the given kind with 1 to limit descriptors, or with none if limit is
// 0. If the peer reports a failure instead, expect returns an *OpError that names the failed rank.
func (s *setup) expect(nc *net.UnixConn, kind msgKind, limit int) (setupMsg, []int, error) {
	msg, fds, err := receive(nc)
	switch {
	case err != nil:
	case msg.kind == msgUnsupported:
		err = s.wrap(msg.rank, fmt.Errorf("%w: %s", transport.ErrNotSupported, msg.text))
	case msg.kind == msgLost:
		err = s.wrap(msg.rank, fmt.Errorf("%w: %s", transport.ErrPeerLost, msg.text))
	case msg.kind != kind || len(fds) < min(1, limit) || len(fds) > limit:
		err = fmt.Errorf("%w: setup message has kind %d and %d descriptors, want kind %d and %d to %d",
			transport.ErrProtocol, msg.kind, len(fds), kind, min(1, limit), limit)
	default:
		return msg, fds, nil
	}
	closeFD(fds...)
	return msg, nil, err
}

// openControl maps the control file and fills in this rank's header. It closes fd.
func (s *setup) openControl(fd int) (err error) {
	if s.file, err = openControlFile(s.t.cfg, fd, s.me, len(s.ranks), s.controlSize); err != nil {
		return err
	}
	s.file.header(s.me).setPID()
	s.setStage(stageControl)
	return nil
}

func (s *setup) setStage(stage uint64) { atomic.StoreUint64(&s.file.header(s.me).stage, stage) }

// interrupted returns the error for a canceled ctx. It names the ranks that are furthest behind.
func (s *setup) interrupted(ctx context.Context) error {
	var late []int
	for stage := uint64(stageControl); s.file != nil && late == nil && stage <= stageArenas; stage++ {
		for i, rank := range s.ranks {
			if atomic.LoadUint64(&s.file.header(i).stage) < stage {
				late = append(late, rank)
			}
		}
	}
	if late == nil {
		late = s.ranks[:1]
	}
	return s.t.OpError("map", late[0], fmt.Errorf("waiting for ranks %v: %w", late, context.Cause(ctx)))
}

// follow connects to the leader and runs the follower's side of the protocol.
func (s *setup) follow(ctx context.Context) error {
	leader := s.ranks[0]
	nc, err := s.t.dialSetup(ctx, leader, s.addrs[leader], joinLane)
	if err != nil {
		if ctx.Err() != nil {
			return s.interrupted(ctx)
		}
		return s.t.OpError("map", leader, err)
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })()
	err = s.join(nc)
	switch {
	case ctx.Err() != nil:
		return s.interrupted(ctx)
	case errors.Is(err, transport.ErrNotSupported):
		_ = s.resultOf(err).send(nc) // fails only if the leader has already given up
		return err
	}
	return s.wrap(leader, err)
}

// join exchanges the follower's messages. It ignores a broken connection while sending, because the
// leader sends the cause before it disconnects and the next receive returns that.
func (s *setup) join(nc *net.UnixConn) error {
	if err := s.t.checkUser(nc); err != nil {
		return err
	}
	offer, fds, err := s.expect(nc, msgOffer, 1)
	if err != nil {
		return err
	}
	if offer.controlSize != s.controlSize {
		closeFD(fds...)
		return fmt.Errorf("%w: the leader's control segment size is %d, want %d",
			transport.ErrProtocol, offer.controlSize, s.controlSize)
	}
	if err := s.openControl(fds[0]); err != nil {
		return err
	}
	err = setupMsg{kind: msgArenas}.send(nc, s.arenas[s.me].fd)
	if err != nil && !errors.Is(err, transport.ErrPeerLost) {
		return err
	}
	if _, fds, err = s.expect(nc, msgArenas, len(s.ranks)); err != nil {
		return err
	}
	if err := s.importArenas(fds); err != nil {
		return err
	}
	s.setStage(stageArenas)
	_ = setupMsg{kind: msgReady}.send(nc)
	_, _, err = s.expect(nc, msgReady, 0)
	return err
}

// importArenas fills in the peers' arenas from the result of the leader's exportArenas. It takes
// ownership of fds.
func (s *setup) importArenas(fds []int) error {
	distinct := make([]*arena, len(fds))
	for i, fd := range fds {
		a, err := importArena(file{s.t.cfg, fd})
		if err != nil {
			closeFD(fds[i+1:]...)
			return err
		}
		defer a.release()
		distinct[i] = a
	}
	for i, rank := range s.ranks {
		k := atomic.LoadUint64(&s.file.header(i).arena)
		if k >= uint64(len(distinct)) {
			return fmt.Errorf("%w: rank %d has arena index %d, want less than %d", transport.ErrProtocol, rank, k, len(distinct))
		}
		if i != s.me {
			s.arenas[i] = distinct[k].retain()
		}
	}
	return nil
}

// exportArenas returns the descriptors of the distinct arenas and stores each rank's index into
// that list in its header. Ranks in the same process have the same arena.
func (s *setup) exportArenas() (fds []int) {
	for i, a := range s.arenas {
		k := slices.Index(fds, a.fd)
		if k < 0 {
			k, fds = len(fds), append(fds, a.fd)
		}
		atomic.StoreUint64(&s.file.header(i).arena, uint64(k))
	}
	return fds
}

// lead runs the leader's side of the protocol, except for the final message, which Map sends.
func (s *setup) lead(ctx context.Context) error {
	fd, err := createControlFile(s.t.cfg, len(s.ranks), s.controlSize)
	if err != nil {
		return err
	}
	if err = s.openControl(fd); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	results := make(chan error, 3*len(s.ranks)) // two rounds and a status query per follower
	conns := map[int]*net.UnixConn{}
	// exchange runs one round with a follower in the background.
	exchange := func(rank int, round func(*net.UnixConn) error) {
		nc := conns[rank]
		wg.Go(func() {
			defer context.AfterFunc(ctx, func() { nc.CloseRead() })() // Map can still send the result
			results <- s.wrap(rank, round(nc))
		})
	}
	query := time.NewTimer(statusDelay)
	defer query.Stop()
	followers := s.ranks[1:]
	for replies := 0; replies < 2*len(followers); {
		select {
		case <-s.t.local.connReady:
			for _, c := range s.t.local.newConns() {
				i := slices.Index(s.ranks, c.rank)
				if i <= 0 || conns[c.rank] != nil {
					return s.wrap(c.rank, fmt.Errorf("%w: not a local peer, or connected twice", transport.ErrProtocol))
				}
				conns[c.rank] = c.nc
				exchange(c.rank, func(nc *net.UnixConn) error { return s.collectArena(nc, i) })
			}
		case err := <-results:
			if ctx.Err() != nil {
				return s.interrupted(ctx)
			}
			if err != nil {
				return err
			}
			if replies++; replies == len(followers) { // the first round is complete
				fds := s.exportArenas()
				s.setStage(stageArenas)
				for _, rank := range followers {
					exchange(rank, func(nc *net.UnixConn) error { return s.sendArenas(nc, fds) })
				}
			}
		case <-query.C:
			for _, rank := range followers {
				if conns[rank] == nil {
					wg.Go(func() {
						if err := s.queryStatus(ctx, rank); err != nil {
							results <- err
						}
					})
				}
			}
		case <-ctx.Done():
			return s.interrupted(ctx)
		}
	}
	return nil
}

// collectArena sends the control file to the follower with local index i and receives its arena.
func (s *setup) collectArena(nc *net.UnixConn, i int) error {
	if err := s.t.checkUser(nc); err != nil {
		return err
	}
	if err := (setupMsg{kind: msgOffer, controlSize: s.controlSize}).send(nc, s.file.fd); err != nil {
		return err
	}
	_, fds, err := s.expect(nc, msgArenas, 1)
	if err == nil {
		s.arenas[i], err = importArena(file{s.t.cfg, fds[0]})
	}
	return err
}

// sendArenas sends all arenas to a follower and waits for its acknowledgment.
func (s *setup) sendArenas(nc *net.UnixConn, fds []int) error {
	if err := (setupMsg{kind: msgArenas}).send(nc, fds...); err != nil {
		return err
	}
	_, _, err := s.expect(nc, msgReady, 0)
	return err
}

// queryStatus returns an error if a follower has died or its Map has failed, for example because it
// cannot connect to the leader. If the follower is only late, queryStatus blocks until ctx is done.
func (s *setup) queryStatus(ctx context.Context, rank int) error {
	nc, err := s.t.dialSetup(ctx, rank, s.addrs[rank], statusLane)
	if err != nil {
		return s.t.OpError("map", rank, err)
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })()
	_, _, err = s.expect(nc, msgReady, 0)
	return s.wrap(rank, err)
}

// dialSetup connects to a local peer on joinLane or statusLane.
func (t *Transport) dialSetup(ctx context.Context, rank int, addr string, lane int) (*net.UnixConn, error) {
	nc, err := t.dial(ctx, addr)
	if err == nil {
		err = t.SendHello(ctx, nc, transport.Peer{Rank: rank, Lane: lane})
	}
	switch {
	case err == nil:
		return nc, nil
	case errors.Is(err, transport.ErrPeerClosed):
		return nil, fmt.Errorf("%w: the process exited or stopped listening: %w", transport.ErrPeerLost, err)
	case errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE):
		return nil, fmt.Errorf("%w: %w; raise ulimit -n", transport.ErrNotSupported, err)
	case errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM):
		return nil, fmt.Errorf("%w: connection denied by a security policy (AppArmor, SELinux or Landlock): %w",
			transport.ErrNotSupported, err)
	}
	return nil, err
}
