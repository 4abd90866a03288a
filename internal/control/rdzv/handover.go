package rdzv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// An embedded server that closes hands the store over to a client that still needs it. This file is the
// server's side, and successor.go the client's.
//
//	server                                   clients with a lease
//	  |--- opVacancy --------------------------> all
//	  |<-- opVolunteer, or opAdopted to decline -- all
//	  |    closes the table
//	  |--- its state, answering opVolunteer ---> one, which starts a server
//	  |<-- opAdopted, with the addresses ------- that one
//	  |--- opMoved, with the addresses --------> all, which reconnect there
//
// There are never two stores in use, whichever process fails or closes during a handover. Clients learn the
// address of the new server only from opMoved. The old server sends opMoved only after it has stopped accepting
// writes, and names the same successor to all clients. The handover needs no consensus, because there is only
// one server, and that server picks its successor.
//
// A rank hands the store over when it closes its last group, even if it has been evicted. It normally waits
// until each client has answered or has lost its lease. After a failure it waits at most 2 s, because a dead
// rank would never answer; see expectsSilentMember in package membership. The store is lost if nobody
// volunteers in that time, or if the rank crashes or exits without closing. The other ranks thus cannot count
// on a handover, so after they have evicted the rank that started the store, they avoid changes that might need
// the store again. Grow then admits nobody until a member has taken the store over. If the test of the links
// has caused the eviction, a spare is admitted only to reach the minimum size. See coordinator.go in package
// membership.
//
// A process that starts after a handover cannot find the store, because it knows only the original address.

// departureGap is how long a closing server waits for the next client to leave. At the end of most jobs, all
// ranks close together, and a handover would cost each a handshake for nothing.
const departureGap = 50 * time.Millisecond

// A candidacy is a session's part in a handover.
type candidacy struct {
	askedAt atomic.Pointer[time.Time] // when the latest opVacancy was sent
	ttl     atomic.Int64              // of one of the client's leases
	request atomic.Uint32             // the request ID of the client's opVolunteer; the table's state is sent as the response
	adopted chan []byte               // receives the value of opAdopted
	moved   []byte                    // the value of opMoved; set before the session shuts down
}

// handOver moves the store to another process if any needs it. The caller must then close s, which tells the
// clients where the store has gone. The context waiting limits the wait for volunteers, and ctx limits the
// transfer.
func (s *Server) handOver(ctx, waiting context.Context) error {
	volunteers := s.awaitVolunteers(waiting)
	if len(volunteers) == 0 {
		return nil
	}

	state, followers := s.table.freeze()
	var failure error
	for _, sess := range volunteers {
		if !slices.Contains(followers, sess) { // it has just ended its leases
			continue
		}

		successor, err := sess.appoint(ctx, state)
		if successor != nil {
			for _, follower := range followers {
				follower.candidacy.moved = successor
			}
			return nil
		}
		if err != nil {
			failure = fmt.Errorf("%s: %w", sess.client.label(), err)
		}
		if errors.Is(err, ErrUnreachable) || ctx.Err() != nil { // each of the others could take as long
			break
		}
	}
	return failure
}

// awaitVolunteers asks all holders of leases whether they would serve the store, and returns those that
// would. It waits until all have answered, and until none has left for departureGap. A client that has failed
// never answers, so the wait then lasts until its lease expires or ctx is done. If there is no volunteer yet,
// it waits for at least probeTimeout in total, even if ctx is done.
func (s *Server) awaitVolunteers(ctx context.Context) []*session {
	warning := time.AfterFunc(idleTTL, func() {
		s.config.Log.Warn("close is waiting to hand over the rendezvous store; a rank is very busy, stopped or held by a debugger")
	})
	defer warning.Stop()

	remaining := 0
	start := time.Now()
	lastChange := start
	for pause := time.Millisecond; ; pause = min(2*pause, departureGap/4) {
		c := s.survey()
		if n := len(c.volunteers) + c.silent; n != remaining {
			remaining = n
			lastChange = time.Now()
		}

		awaitsFirst := len(c.volunteers) == 0 && time.Since(start) < probeTimeout
		ready := c.silent == 0 || (ctx.Err() != nil && !awaitsFirst)
		if remaining == 0 || (ready && time.Since(lastChange) >= departureGap) {
			return c.volunteers
		}
		time.Sleep(pause)
	}
}

// A census sorts the holders of leases, except those that have declined to serve the store.
type census struct {
	volunteers []*session // in random order, so that ranks that close in sequence rarely each get the store
	silent     int        // have not answered, are reconnecting, or have yet to arrive from the previous server
}

// survey takes a census, and sends opVacancy to the clients that have not had it.
func (s *Server) survey() (c census) {
	holders := make(map[*session]time.Duration)
	s.table.eachLease(func(_ LeaseID, l *lease) {
		if sess, arrived := l.holder.(*session); arrived {
			holders[sess] = l.ttl
		} else {
			c.silent++
		}
	})

	for sess, ttl := range holders {
		if sess.candidacy.askedAt.CompareAndSwap(nil, new(time.Now())) {
			sess.candidacy.ttl.Store(int64(ttl))
			s.wg.Go(func() { sess.send(frame{op: opVacancy}) })
		}
		switch {
		case len(sess.candidacy.adopted) > 0: // it has declined
		case isDone(sess.done), sess.candidacy.request.Load() == 0:
			c.silent++
		default:
			c.volunteers = append(c.volunteers, sess)
		}
	}
	return c
}

// handleVolunteer records an answer to opVacancy. If the answer was slow, it asks the client again, which
// delays the handover. Such a client is so busy that its lease would expire during its handshake with the new
// server. A client in this process is not asked again, because it may itself be waiting for Close to return.
func (s *session) handleVolunteer(f frame) error {
	c := &s.candidacy
	askedAt := c.askedAt.Swap(new(time.Now()))
	if askedAt == nil || f.id == 0 {
		return fmt.Errorf("%w: unexpected volunteer", errFrame)
	}

	slow := time.Since(*askedAt) > max(time.Duration(c.ttl.Load())/ticksPerTTL, maxBackoff)
	sameProcess := s.client.local && s.client.PID == os.Getpid()
	if slow && !sameProcess {
		s.send(frame{id: f.id, op: opVacancy})
		return nil
	}
	c.request.Store(f.id)
	return nil
}

func (s *session) handleAdopted(f frame) error {
	select {
	case s.candidacy.adopted <- f.value:
		return nil
	default:
		return fmt.Errorf("%w: repeated answer to a vacancy", errFrame)
	}
}

// appoint sends state to a volunteer, which starts a server. Once that server is reachable, appoint returns
// its address as an encoded successor. It returns nil, nil if the volunteer is closing too.
func (s *session) appoint(ctx context.Context, state response) ([]byte, error) {
	ctx, cancel := runclock.WithLimit(ctx, time.Duration(s.candidacy.ttl.Load()), errSilent, s.client.held)
	defer cancel()

	state.id = s.candidacy.request.Load()
	s.server.wg.Go(func() { s.sendResponse(state) })
	var answer []byte
	select {
	case answer = <-s.candidacy.adopted:
	case <-s.done:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if len(answer) == 0 {
		return nil, nil
	}

	var next successor
	if err := json.Unmarshal(answer, &next); err != nil {
		return nil, err
	}
	if next.Error != "" {
		return nil, errors.New(sanitize(next.Error))
	}

	// Check that the new server can be reached. If it is behind a firewall or NAT, it is better to end the store
	// than to let all clients dial it in vain.
	config := s.server.config
	dialer := storeDialer{ClientConfig: ClientConfig{TLS: config.TLS, Job: config.Job, Name: config.Name}}
	a := dialer.tryAll(ctx, next.endpoints(config.Token))
	if a.err == nil {
		a.conn.Close()
		return answer, nil
	}
	sleep.UnlessClosed(s.done, departureGap) // if it has just exited
	if isDone(s.done) {
		return nil, nil
	}
	return nil, fmt.Errorf("%w: %w", ErrUnreachable, a.err)
}

// freeze closes the table. It returns its final state, as decodeState expects it, and the sessions that hold its
// leases. The leases of other clients end, since those cannot learn where the store goes.
func (t *table) freeze() (state response, holders []*session) {
	t.mu.Lock()
	defer t.mu.Unlock()

	var leases []byte
	for id, l := range t.leases {
		sess, arrived := l.holder.(*session)
		if !arrived || isDone(sess.done) {
			t.revoke(id, l)
			continue
		}
		holders = append(holders, sess)
		leases = appendNumber(leases, int64(id))
		leases = appendNumber(leases, int64(l.ttl))
	}

	t.advance() // makes every watch resume with a snapshot, which wakes those that must react to the move
	t.closeLocked()
	last := frame{op: opSnapshot, number: t.revision, value: leases}
	return response{entries: slices.Clone(t.entries), frame: last}, holders
}
