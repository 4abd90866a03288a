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

	"github.com/ringo-ccl/ringo/internal/spinwait"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// The connections over which a team is made. They end when it is.
const (
	joinLane = stream.FirstDivertedLane + iota // from a member to the first: it wants to be in the team
	askLane                                    // from the first to a member: why does it not come?
)

// quiet is how long the first member waits for the others before it asks those that are missing.
const quiet = 200 * time.Millisecond

// assembly makes a team. The member with the lowest rank, the first, makes the memory. The others
// connect to it, are given the memory and say whether they can use it; then the first tells all whether
// there is a team. A member may be kept from connecting: the first asks it why.
type assembly struct {
	t      *Transport
	addrs  map[int]string
	ranks  []int // of the members, ascending
	board  int   // its length in whole pages, in bytes
	memory *memory
}

// Assemble makes the team's memory and passes it on, or takes it.
func (t *Transport) Assemble(ctx context.Context, members map[int]string, boardSize int) error {
	m := &t.team
	if m.boards != nil {
		return t.OpError("assemble", -1, fmt.Errorf("%w: the team is assembled already", transport.ErrInvalid))
	}
	m.boards = make([][]byte, t.Identity().Ranks)
	m.turns = spinwait.Turns{For: transport.LookFor, Crowded: len(members) > runtime.NumCPU(), Vain: 4, Shared: t.MoveToHomeCPU}
	m.napFor = napFor * time.Duration(max(1, t.Identity().Ranks/(napRanks*runtime.NumCPU())))
	ctx, quit := context.WithCancelCause(ctx)
	defer quit(nil)
	if !m.begin(quit) {
		return t.OpError("assemble", -1, transport.ErrClosed)
	}
	a := &assembly{t: t, addrs: members, ranks: slices.Sorted(maps.Keys(members)), board: wholePages(boardSize)}
	part, descriptors := a.follow, 4 // a connection, the memory twice, and a question
	if a.ranks[0] == t.Identity().Rank {
		part, descriptors = a.lead, 2*len(members)+2
	}
	err := haveDescriptors(descriptors)
	if err == nil {
		err = part(ctx)
	}
	if err == nil {
		err = m.enter(a.memory, a.ranks, boardSize)
	}
	if ctx.Err() == nil { // else the others see it end for themselves, and know better whose fault that is
		m.conclude(t.verdict(err))
	}
	if err == nil {
		return nil
	}
	if a.memory != nil {
		_ = a.memory.close() // of a mapping that exists
	}
	if errors.As(err, new(*transport.OpError)) {
		return err
	}
	return t.OpError("assemble", -1, err)
}

// verdict is what other members are told when this one's part has ended with err.
func (t *Transport) verdict(err error) note {
	n := note{kind: ready, rank: t.Identity().Rank}
	if err == nil {
		return n
	}
	if op := (*transport.OpError)(nil); errors.As(err, &op) {
		err = op.Err
		if op.Peer >= 0 {
			n.rank = op.Peer
		}
	}
	n.kind, n.text = lost, err.Error()
	if errors.Is(err, transport.ErrNotSupported) {
		n.kind, n.text = refused, strings.TrimPrefix(n.text, transport.ErrNotSupported.Error()+": ")
	}
	return n
}

// heard is the error that another member's verdict means for this one.
func (a *assembly) heard(n note) error {
	switch n.kind {
	case refused:
		return a.t.OpError("assemble", n.rank, fmt.Errorf("%w: %s", transport.ErrNotSupported, n.text))
	case lost:
		return a.t.OpError("assemble", n.rank, fmt.Errorf("%w: %s", transport.ErrPeerLost, n.text))
	}
	return nil
}

// take uses the team's file with boards of that length, and closes fd.
func (a *assembly) take(fd, board int) (err error) {
	if board != a.board {
		closeFD(fd)
		return fmt.Errorf("%w: its boards have %d bytes, this rank's %d", transport.ErrProtocol, board, a.board)
	}
	me := slices.Index(a.ranks, a.t.Identity().Rank)
	if a.memory, err = openMemory(a.t.cfg, fd, me, len(a.ranks), a.board); err == nil {
		a.memory.header(me).sign()
	}
	return err
}

// interrupted is the error of a rank whose context has ended: it names who does not use the memory yet.
func (a *assembly) interrupted(ctx context.Context) error {
	late := a.ranks[:1]
	if a.memory != nil {
		late = slices.DeleteFunc(slices.Clone(a.ranks), func(rank int) bool {
			return atomic.LoadUint64(&a.memory.header(slices.Index(a.ranks, rank)).pid) != 0
		})
	}
	err := fmt.Errorf("waiting for ranks %v: %w", late, context.Cause(ctx))
	if len(late) == 0 {
		late = a.ranks[:1]
	}
	return a.t.OpError("assemble", late[0], err)
}

// follow is the part of all members but the first.
func (a *assembly) follow(ctx context.Context) error {
	first := a.ranks[0]
	nc, err := a.t.reach(ctx, first, a.addrs[first], joinLane)
	if ctx.Err() != nil {
		return a.interrupted(ctx)
	}
	if err != nil {
		return a.t.OpError("assemble", first, err)
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })()
	n, err := a.join(nc)
	switch {
	case ctx.Err() != nil:
		return a.interrupted(ctx)
	case errors.Is(err, transport.ErrNotSupported):
		_ = a.t.verdict(err).send(nc, -1) // if that fails, the first asks
		return err
	case err != nil:
		return a.t.OpError("assemble", first, err)
	}
	return a.heard(n)
}

// join takes the memory that the first member offers, and returns its verdict.
func (a *assembly) join(nc *net.UnixConn) (n note, err error) {
	if err = a.t.sameUser(nc); err != nil {
		return n, err
	}
	n, fd, err := receive(nc)
	if err != nil || n.kind != offer {
		return n, err
	}
	if err = a.take(fd, n.board); err != nil {
		return n, err
	}
	_ = note{kind: ready}.send(nc, -1) // if the first no longer listens, it says why
	n, _, err = receive(nc)
	return n, err
}

// lead is the part of the first member. All others have its verdict from Assemble.
func (a *assembly) lead(ctx context.Context) error {
	fd, err := newFile(a.t.cfg, len(a.ranks), a.board)
	if err != nil {
		return err
	}
	if err = a.take(fd, a.board); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	var talks sync.WaitGroup
	defer talks.Wait()
	defer stop()
	answers := make(chan error, 2*len(a.ranks)) // what is given and what is asked
	here := map[int]bool{}
	ask := time.NewTimer(quiet)
	defer ask.Stop()
	for missing := len(a.ranks) - 1; missing > 0; {
		select {
		case <-a.t.team.news:
			for _, j := range a.t.team.newcomers() {
				if here[j.rank] = true; !slices.Contains(a.ranks[1:], j.rank) {
					return a.t.OpError("assemble", j.rank, fmt.Errorf("%w: the rank is not of this team", transport.ErrProtocol))
				}
				talks.Go(func() { answers <- a.give(ctx, j) })
			}
		case err := <-answers:
			if err != nil {
				return err
			}
			missing--
		case <-ask.C:
			for _, rank := range a.ranks[1:] {
				if !here[rank] {
					talks.Go(func() {
						if err := a.ask(ctx, rank); err != nil {
							answers <- err
						}
					})
				}
			}
		case <-ctx.Done():
			return a.interrupted(ctx)
		}
	}
	return nil
}

// give gives the memory to a member, and returns why it cannot use it.
func (a *assembly) give(ctx context.Context, j joining) error {
	defer context.AfterFunc(ctx, func() { j.nc.CloseRead() })() // the verdict can still be written
	n := note{kind: offer, board: a.board}
	err := a.t.sameUser(j.nc)
	if err == nil {
		err = n.send(j.nc, a.memory.fd)
	}
	if err == nil {
		n, _, err = receive(j.nc)
	}
	if err != nil {
		return a.t.OpError("assemble", j.rank, err)
	}
	return a.heard(n)
}

// ask returns why a member cannot connect to this one, or that it has died. It returns nil when the
// member comes after all.
func (a *assembly) ask(ctx context.Context, rank int) error {
	nc, err := a.t.reach(ctx, rank, a.addrs[rank], askLane)
	n := note{kind: ready}
	if err == nil {
		defer nc.Close()
		defer context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })()
		n, _, err = receive(nc)
	}
	if ctx.Err() == nil && err != nil {
		return a.t.OpError("assemble", rank, err)
	}
	return a.heard(n)
}

// reach connects to another member.
func (t *Transport) reach(ctx context.Context, rank int, addr string, lane int) (*net.UnixConn, error) {
	nc, err := t.dial(ctx, addr)
	if err == nil {
		err = t.SendHello(ctx, nc, transport.Peer{Rank: rank, Lane: lane})
	}
	switch {
	case err == nil:
		return nc, nil
	case errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, transport.ErrPeerClosed):
		return nil, fmt.Errorf("%w: its process has ended, or listens no more: %w", transport.ErrPeerLost, err)
	case errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE):
		return nil, fmt.Errorf("%w: %w; raise ulimit -n", transport.ErrNotSupported, err)
	case errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM):
		return nil, fmt.Errorf("%w: processes are kept from each other (AppArmor, SELinux or Landlock): %w", transport.ErrNotSupported, err)
	}
	return nil, err
}
