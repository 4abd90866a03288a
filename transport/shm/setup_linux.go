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
	joinLane   = stream.FirstDivertedLane + iota // from a member to the first: it wants to be in the team
	statusLane                                   // from the first to a member: why does it not come?
)

// statusDelay is how long the first member waits for the others before it asks those that are missing.
const statusDelay = 200 * time.Millisecond

// setup makes a team. The member with the lowest rank, the first, makes the memory. The others
// connect to it, are given the memory and say whether they can use it; then the first tells all whether
// there is a team. A member may be kept from connecting: the first asks it why.
type setup struct {
	t           *Transport
	addrs       map[int]string
	ranks       []int // of the members, ascending
	controlSize int   // its length in whole pages, in bytes
	file        *controlFile
}

// Map makes the team's memory and passes it on, or takes it.
func (t *Transport) Map(ctx context.Context, members map[int]string, controlSize int) error {
	m := &t.local
	if m.controls != nil {
		return t.OpError("assemble", -1, fmt.Errorf("%w: the team is assembled already", transport.ErrInvalid))
	}
	m.controls = make([][]byte, t.Identity().WorldSize)
	m.spinner = spinwait.Spinner{MaxSpin: transport.SpinDuration, Oversubscribed: len(members) > runtime.NumCPU(), MaxIdleYields: 4, OnContention: t.MoveToHomeCPU}
	m.firstSleep = minSleep * time.Duration(max(1, t.Identity().WorldSize/(sleepersPerCPU*runtime.NumCPU())))
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if !m.beginSetup(cancel) {
		return t.OpError("assemble", -1, transport.ErrClosed)
	}
	a := &setup{t: t, addrs: members, ranks: slices.Sorted(maps.Keys(members)), controlSize: roundToPages(controlSize)}
	part, descriptors := a.follow, 4 // a connection, the memory twice, and a question
	if a.ranks[0] == t.Identity().Rank {
		part, descriptors = a.lead, 2*len(members)+2
	}
	err := checkDescriptors(descriptors)
	if err == nil {
		err = part(ctx)
	}
	if err == nil {
		err = m.attach(a.file, a.ranks, controlSize)
	}
	if ctx.Err() == nil { // else the others see it end for themselves, and know better whose fault that is
		m.finishSetup(t.resultOf(err))
	}
	if err == nil {
		return nil
	}
	if a.file != nil {
		_ = a.file.close() // of a mapping that exists
	}
	if errors.As(err, new(*transport.OpError)) {
		return err
	}
	return t.OpError("assemble", -1, err)
}

// resultOf is what other members are told when this one's part has ended with err.
func (t *Transport) resultOf(err error) setupMsg {
	n := setupMsg{kind: msgReady, rank: t.Identity().Rank}
	if err == nil {
		return n
	}
	if op := (*transport.OpError)(nil); errors.As(err, &op) {
		err = op.Err
		if op.Peer >= 0 {
			n.rank = op.Peer
		}
	}
	n.kind, n.text = msgLost, err.Error()
	if errors.Is(err, transport.ErrNotSupported) {
		n.kind, n.text = msgUnsupported, strings.TrimPrefix(n.text, transport.ErrNotSupported.Error()+": ")
	}
	return n
}

// errorOf is the error that another member's verdict means for this one.
func (a *setup) errorOf(n setupMsg) error {
	switch n.kind {
	case msgUnsupported:
		return a.t.OpError("assemble", n.rank, fmt.Errorf("%w: %s", transport.ErrNotSupported, n.text))
	case msgLost:
		return a.t.OpError("assemble", n.rank, fmt.Errorf("%w: %s", transport.ErrPeerLost, n.text))
	}
	return nil
}

// openControl uses the team's file with boards of that length, and closes fd.
func (a *setup) openControl(fd, controlSize int) (err error) {
	if controlSize != a.controlSize {
		closeFD(fd)
		return fmt.Errorf("%w: its boards have %d bytes, this rank's %d", transport.ErrProtocol, controlSize, a.controlSize)
	}
	me := slices.Index(a.ranks, a.t.Identity().Rank)
	if a.file, err = openControlFile(a.t.cfg, fd, me, len(a.ranks), a.controlSize); err == nil {
		a.file.header(me).setPID()
	}
	return err
}

// interrupted is the error of a rank whose context has ended: it names who does not use the memory yet.
func (a *setup) interrupted(ctx context.Context) error {
	late := a.ranks[:1]
	if a.file != nil {
		late = slices.DeleteFunc(slices.Clone(a.ranks), func(rank int) bool {
			return atomic.LoadUint64(&a.file.header(slices.Index(a.ranks, rank)).pid) != 0
		})
	}
	err := fmt.Errorf("waiting for ranks %v: %w", late, context.Cause(ctx))
	if len(late) == 0 {
		late = a.ranks[:1]
	}
	return a.t.OpError("assemble", late[0], err)
}

// follow is the part of all members but the first.
func (a *setup) follow(ctx context.Context) error {
	leader := a.ranks[0]
	nc, err := a.t.dialSetup(ctx, leader, a.addrs[leader], joinLane)
	if ctx.Err() != nil {
		return a.interrupted(ctx)
	}
	if err != nil {
		return a.t.OpError("assemble", leader, err)
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })()
	n, err := a.join(nc)
	switch {
	case ctx.Err() != nil:
		return a.interrupted(ctx)
	case errors.Is(err, transport.ErrNotSupported):
		_ = a.t.resultOf(err).send(nc, -1) // if that fails, the first asks
		return err
	case err != nil:
		return a.t.OpError("assemble", leader, err)
	}
	return a.errorOf(n)
}

// join takes the memory that the first member offers, and returns its verdict.
func (a *setup) join(nc *net.UnixConn) (n setupMsg, err error) {
	if err = a.t.checkUser(nc); err != nil {
		return n, err
	}
	n, fd, err := receive(nc)
	if err != nil || n.kind != msgOffer {
		return n, err
	}
	if err = a.openControl(fd, n.controlSize); err != nil {
		return n, err
	}
	_ = setupMsg{kind: msgReady}.send(nc, -1) // if the first no longer listens, it says why
	n, _, err = receive(nc)
	return n, err
}

// lead is the part of the first member. All others have its verdict from Assemble.
func (a *setup) lead(ctx context.Context) error {
	fd, err := newFile(a.t.cfg, len(a.ranks), a.controlSize)
	if err != nil {
		return err
	}
	if err = a.openControl(fd, a.controlSize); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	var talks sync.WaitGroup
	defer talks.Wait()
	defer stop()
	answers := make(chan error, 2*len(a.ranks)) // what is given and what is asked
	here := map[int]bool{}
	ask := time.NewTimer(statusDelay)
	defer ask.Stop()
	for missing := len(a.ranks) - 1; missing > 0; {
		select {
		case <-a.t.local.connReady:
			for _, j := range a.t.local.newConns() {
				if here[j.rank] = true; !slices.Contains(a.ranks[1:], j.rank) {
					return a.t.OpError("assemble", j.rank, fmt.Errorf("%w: the rank is not of this team", transport.ErrProtocol))
				}
				talks.Go(func() { answers <- a.serve(ctx, j) })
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
						if err := a.queryStatus(ctx, rank); err != nil {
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

// serve gives the memory to a member, and returns why it cannot use it.
func (a *setup) serve(ctx context.Context, j setupConn) error {
	defer context.AfterFunc(ctx, func() { j.nc.CloseRead() })() // the verdict can still be written
	n := setupMsg{kind: msgOffer, controlSize: a.controlSize}
	err := a.t.checkUser(j.nc)
	if err == nil {
		err = n.send(j.nc, a.file.fd)
	}
	if err == nil {
		n, _, err = receive(j.nc)
	}
	if err != nil {
		return a.t.OpError("assemble", j.rank, err)
	}
	return a.errorOf(n)
}

// queryStatus returns why a member cannot connect to this one, or that it has died. It returns nil when the
// member comes after all.
func (a *setup) queryStatus(ctx context.Context, rank int) error {
	nc, err := a.t.dialSetup(ctx, rank, a.addrs[rank], statusLane)
	n := setupMsg{kind: msgReady}
	if err == nil {
		defer nc.Close()
		defer context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })()
		n, _, err = receive(nc)
	}
	if ctx.Err() == nil && err != nil {
		return a.t.OpError("assemble", rank, err)
	}
	return a.errorOf(n)
}

// dialSetup connects to another member.
func (t *Transport) dialSetup(ctx context.Context, rank int, addr string, lane int) (*net.UnixConn, error) {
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
