package shm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// Indexes of the temporary connections that Map uses.
const (
	joinIndex   = stream.FirstDivertedIndex + iota // follower to leader
	statusIndex                                    // leader to a follower that has not connected
)

// Values of header.stage. They identify the stragglers if Map times out.
const (
	stageControl = iota + 1 // the rank has mapped the control file
	stageArenas             // the rank has the arenas of all local ranks
)

// setup is the state of one call to Map. The lowest local rank is the leader. Each of the others,
// the followers, connects to it and exchanges these messages:
//
//	leader                                                    follower
//	creates the control file
//	stageControl   <-- connects with joinIndex -------------
//	               --- msgFile: the control file ---------->  stageControl
//	               <-- msgArenas: its own arena ------------
//	waits for all followers
//	stageArenas    --- msgArenas: all distinct arenas ----->  stageArenas
//	               <-- msgReady ----------------------------
//	waits for all followers
//	               --- msgReady --------------------------->
//
// Either side may send msgUnsupported or msgLost instead. The leader forwards the first failure to
// all followers, so that every rank returns the same error. That is why the followers acknowledge
// the arenas: one that cannot hold them must say so before any rank's Map succeeds.
//
// A follower that cannot connect to the leader has no way to report that. After statusDelay, the leader
// therefore dials each missing follower itself, with statusIndex. The follower sends the outcome of its Map on
// that connection.
type setup struct {
	t           *shmTransport
	addrs       map[int]string
	ranks       []int // ascending
	me          int   // index of this rank in ranks
	controlSize int   // in bytes, rounded up to whole pages
	file        *controlFile
	arenas      []*arena // one reference for each of ranks
}

// Map implements [extension.SharedMemory].
func (t *shmTransport) Map(ctx context.Context, localRanks map[int]string, controlSize int) error {
	g := &t.local
	id := t.Identity()
	if g.controls != nil {
		return t.OpError("map", -1, fmt.Errorf("%w: Map was already called", transport.ErrInvalid))
	}
	ranks := slices.Sorted(maps.Keys(localRanks))
	me := slices.Index(ranks, id.Rank)
	if me < 0 {
		return t.OpError("map", -1, fmt.Errorf("%w: local ranks %v do not include rank %d", transport.ErrInvalid, ranks, id.Rank))
	}

	g.controls = make([][]byte, id.WorldSize)
	g.configureWaiting(t.Host())

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if open := g.beginSetup(cancel); !open {
		return t.OpError("map", -1, transport.ErrClosed)
	}

	s := &setup{
		t:           t,
		addrs:       localRanks,
		ranks:       ranks,
		me:          me,
		controlSize: roundToPages(controlSize),
		arenas:      make([]*arena, len(ranks)),
	}
	err := s.run(ctx)
	if err == nil {
		err = g.attach(s, controlSize)
	}

	// Do not pass on a timeout. Each peer times out too, and identifies the straggler itself.
	if ctx.Err() == nil {
		g.finishSetup(s.resultOf(err))
	}
	if err != nil {
		s.release()
		return s.wrap(-1, err)
	}
	return nil
}

// configureWaiting sets how Await spins and sleeps.
func (g *localGroup) configureWaiting(host transport.Host) {
	g.spinner = spinwait.Spinner{
		MaxSpin:        extension.SpinDuration,
		Oversubscribed: host.Oversubscribed(),
		YieldSuffices:  host.YieldSuffices,
		MaxIdleYields:  4,
		OnContention:   g.t.MoveToHomeCPU,
	}
	g.firstSleep = minSleep * time.Duration(host.Crowding())
}

// run performs this rank's side of the protocol.
func (s *setup) run(ctx context.Context) error {
	if err := checkDescriptors(s.descriptorsNeeded()); err != nil {
		return err
	}
	own, err := processArena(s.t.cfg)
	if err != nil {
		return err
	}
	s.arenas[s.me] = own

	if s.isLeader() {
		return s.lead(ctx)
	}
	return s.follow(ctx)
}

func (s *setup) isLeader() bool { return s.me == 0 }

// descriptorsNeeded returns how many free descriptors this rank needs to start. A follower that later
// lacks descriptors for its peers' arenas can report that on its open connection.
func (s *setup) descriptorsNeeded() int {
	const (
		perRank     = 3 // a connection with each of the two indexes, and an arena
		controlFile = 2 // as created or received, and reopened
	)
	if s.isLeader() {
		return perRank*len(s.ranks) + controlFile
	}
	return perRank + controlFile
}

// release closes the control file and the arenas of a setup that has failed.
func (s *setup) release() {
	if s.file != nil {
		_ = s.file.close()
	}
	for _, a := range s.arenas {
		a.release()
	}
}

// wrap attributes err to peer, unless err is nil or already an *OpError.
func (s *setup) wrap(peer int, err error) error {
	var op *transport.OpError
	if err == nil || errors.As(err, &op) {
		return err
	}
	return s.t.OpError("map", peer, err)
}

// resultOf returns the message that reports err, or success if err is nil, to the peers. Their
// expect turns it back into an error.
func (s *setup) resultOf(err error) setupMsg {
	rank := s.ranks[s.me]
	if err == nil {
		return setupMsg{kind: msgReady, rank: rank}
	}

	// Blame the peer that err names, or else this rank.
	var op *transport.OpError
	if errors.As(err, &op) {
		err = op.Err
		if op.Peer >= 0 {
			rank = op.Peer
		}
	}

	if errors.Is(err, transport.ErrNotSupported) {
		text := strings.TrimPrefix(err.Error(), transport.ErrNotSupported.Error()+": ") // expect adds it again
		return setupMsg{kind: msgUnsupported, rank: rank, text: text}
	}
	return setupMsg{kind: msgLost, rank: rank, text: err.Error()}
}

// expect receives a message of the given kind with 1 to limit descriptors, or with none if limit is
// 0. If the peer reports a failure instead, expect returns an *OpError that names the failed rank.
func (s *setup) expect(nc *net.UnixConn, kind msgKind, limit int) (setupMsg, []int, error) {
	msg, fds, err := receive(nc)
	if err != nil {
		return msg, nil, err
	}

	least := 1
	if limit == 0 {
		least = 0
	}
	asExpected := msg.kind == kind && least <= len(fds) && len(fds) <= limit
	switch {
	case msg.kind == msgUnsupported:
		err = s.wrap(msg.rank, fmt.Errorf("%w: %s", transport.ErrNotSupported, msg.text))
	case msg.kind == msgLost:
		err = s.wrap(msg.rank, fmt.Errorf("%w: %s", transport.ErrPeerLost, msg.text))
	case !asExpected:
		err = fmt.Errorf("%w: setup message has kind %d and %d descriptors, want kind %d and %d to %d",
			transport.ErrProtocol, msg.kind, len(fds), kind, least, limit)
	}
	if err != nil {
		closeFD(fds...)
		return msg, nil, err
	}
	return msg, fds, nil
}

// expectReady receives msgReady, or the failure that the peer reports instead.
func (s *setup) expectReady(nc *net.UnixConn) error {
	_, _, err := s.expect(nc, msgReady, 0)
	return err
}

// openControl maps the control file and fills in this rank's header. It closes fd.
func (s *setup) openControl(fd int) error {
	f, err := openControlFile(s.t.cfg, fd, s.me, len(s.ranks), s.controlSize)
	if err != nil {
		return err
	}
	s.file = f
	s.file.header(s.me).setPID()
	s.setStage(stageControl)
	return nil
}

// setStage publishes this rank's progress. A peer that times out may read it at any moment.
func (s *setup) setStage(stage uint64) { atomic.StoreUint64(&s.file.header(s.me).stage, stage) }

// interrupted returns the error for a canceled ctx. It names the ranks that are furthest behind.
func (s *setup) interrupted(ctx context.Context) error {
	late := s.stragglers()
	return s.t.OpError("map", late[0], fmt.Errorf("waiting for ranks %v of the group: %w", late, context.Cause(ctx)))
}

// stragglers returns the ranks that have reached the lowest stage. If the control file has not
// arrived, or all ranks have reached the last stage, it returns the leader.
func (s *setup) stragglers() []int {
	onlyLeader := s.ranks[:1]
	if s.file == nil {
		return onlyLeader
	}

	for _, stage := range []uint64{stageControl, stageArenas} {
		var late []int
		for i, rank := range s.ranks {
			if atomic.LoadUint64(&s.file.header(i).stage) < stage {
				late = append(late, rank)
			}
		}
		if len(late) > 0 {
			return late
		}
	}
	return onlyLeader
}

// follow connects to the leader and runs the follower's side of the protocol.
func (s *setup) follow(ctx context.Context) error {
	leaderRank := s.ranks[0]
	nc, err := s.t.dialSetup(ctx, leaderRank, s.addrs[leaderRank], joinIndex)
	if err != nil {
		if ctx.Err() != nil {
			return s.interrupted(ctx)
		}
		return s.t.OpError("map", leaderRank, err)
	}
	defer nc.Close()
	stop := interruptWhenDone(ctx, nc)
	defer stop()

	err = s.join(nc)
	switch {
	case ctx.Err() != nil:
		return s.interrupted(ctx)
	case errors.Is(err, transport.ErrNotSupported):
		// Without the cause, the leader would take the closed connection for a death.
		_ = s.resultOf(err).send(nc) // fails only if the leader has already given up
		return err                   // unlike the errors below, it is not attributed to the leader
	}
	return s.wrap(leaderRank, err)
}

// join exchanges the follower's messages. It ignores a broken connection while sending, because the
// leader sends the cause before it disconnects and the next receive returns that.
func (s *setup) join(nc *net.UnixConn) error {
	if err := s.t.checkUser(nc); err != nil {
		return err
	}

	// First round: receive the control file, and reply with this process's arena.
	if err := s.receiveControl(nc); err != nil {
		return err
	}
	err := setupMsg{kind: msgArenas}.send(nc, s.arenas[s.me].fd)
	if err != nil && !errors.Is(err, transport.ErrPeerLost) {
		return err
	}

	// Second round: receive all arenas, and acknowledge them.
	_, fds, err := s.expect(nc, msgArenas, len(s.ranks))
	if err != nil {
		return err
	}
	if err := s.importArenas(fds); err != nil {
		return err
	}
	s.setStage(stageArenas)
	_ = setupMsg{kind: msgReady}.send(nc)

	return s.expectReady(nc)
}

// receiveControl receives the control file from the leader and opens it.
func (s *setup) receiveControl(nc *net.UnixConn) error {
	msg, fds, err := s.expect(nc, msgFile, 1)
	if err != nil {
		return err
	}
	if msg.controlSize != s.controlSize {
		closeFD(fds...)
		return fmt.Errorf("%w: the leader's control segment size is %d, want %d",
			transport.ErrProtocol, msg.controlSize, s.controlSize)
	}
	return s.openControl(fds[0])
}

// importArenas fills in the peers' arenas from the result of the leader's exportArenas. It takes
// ownership of fds.
func (s *setup) importArenas(fds []int) error {
	distinct := make([]*arena, len(fds))
	for i, fd := range fds {
		a, err := importArena(file{cfg: s.t.cfg, fd: fd})
		if err != nil {
			closeFD(fds[i+1:]...)
			return err
		}
		defer a.release() // by then, each rank that uses a has a reference of its own
		distinct[i] = a
	}

	// The leader stored the indexes before it sent the descriptors.
	for i, rank := range s.ranks {
		index := atomic.LoadUint64(&s.file.header(i).arenaIndex)
		if index >= uint64(len(distinct)) {
			return fmt.Errorf("%w: rank %d has arena index %d, want less than %d", transport.ErrProtocol, rank, index, len(distinct))
		}
		if i != s.me {
			s.arenas[i] = distinct[index].retain()
		}
	}
	return nil
}

// dialSetup connects to a local peer with joinIndex or statusIndex.
func (t *shmTransport) dialSetup(ctx context.Context, rank int, addr string, index int) (*net.UnixConn, error) {
	nc, err := t.dial(ctx, addr)
	if err != nil {
		return nil, explainSetupDial(err)
	}
	if err := t.SendHello(ctx, nc, transport.Peer{Rank: rank, Index: index}); err != nil {
		return nil, explainSetupDial(err)
	}
	return nc, nil
}

// explainSetupDial tells a peer that is gone from a host that does not allow the connection.
func explainSetupDial(err error) error {
	switch {
	case errors.Is(err, transport.ErrPeerClosed):
		return fmt.Errorf("%w: the process exited or stopped listening: %w", transport.ErrPeerLost, err)
	case errors.Is(err, unix.ECONNREFUSED) && hostinfo.BootID() == "":
		// Only the name suggested that the peer is on this host. If it has exited, the next transport finds out.
		return fmt.Errorf("%w: a rank with the same host name is not reachable, and /proc has no boot ID "+
			"to tell hosts apart; give each host or container its own name", transport.ErrNotSupported)
	case errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE):
		return fmt.Errorf("%w: %w; raise ulimit -n", transport.ErrNotSupported, err)
	case errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM):
		return fmt.Errorf("%w: connection denied by a security policy (AppArmor, SELinux or Landlock): %w",
			transport.ErrNotSupported, err)
	}
	return err
}

// interruptWhenDone makes all I/O on nc fail once ctx is done, unless stop is called first.
func interruptWhenDone(ctx context.Context, nc net.Conn) (stop func() bool) {
	longAgo := time.Unix(1, 0)
	return context.AfterFunc(ctx, func() { nc.SetDeadline(longAgo) })
}
