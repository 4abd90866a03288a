//go:build unix

package stream

import (
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
)

// This file lets several goroutines move the data of one Transport, because one core cannot fill a fast link.
// Goroutines for each connection would add a wakeup to every message, and take the CPUs of other ranks.
//
// Each connection has a queue of sends and a queue of receives. Normally only the owner serves them, and it
// holds t.mu throughout. A queue that holds at least minShared bytes becomes shared, which means that the
// workers serve it too. A goroutine then claims one direction of one socket for a turn. During the turn, it
// releases t.mu while it encrypts, decrypts or makes a system call, so that others can work on other sockets.
// All other state changes under t.mu, as it does without workers.
//
//	             a post brings it to minShared         takeTurn
//	owner's only ----------------------------> shared ---------> claimed
//	             <----------------------------        <---------
//	                  completions shrink it      the socket blocks, or
//	                                             turnBytes have moved
//
// Suppose that the owner posts a send and a receive of 1 MiB each. It takes a turn at sending, sees that the
// receive is waiting too, and wakes a worker, which takes turns at receiving. A worker that has found nothing
// to do for workerSpin parks until a goroutine in a turn wakes it again. Only the owner sleeps in poll(2).

const (
	// minShared is the number of queued bytes from which a queue is shared.
	minShared = 64 << 10
	// minBacklog is the number of bytes in unclaimed shared queues that is worth waking a worker.
	minBacklog = 256 << 10
	// turnBytes is the number of bytes after which a turn ends. The owner cannot post requests during its own
	// turn, so a longer turn would let the workers run out of data.
	turnBytes = 256 << 10
	// workerSpin is how long a worker looks for work before it parks. That is long enough for the owner to finish
	// its turn and post more requests. It is also about the time that waking a parked worker takes.
	workerSpin = 100 * time.Microsecond
)

// workers holds the goroutines that help the owner. It is guarded by t.mu, except for running.
type workers struct {
	limit     int // see SetWorkers
	started   int
	parked    int       // workers that wait for unpark
	searching int       // workers that are neither parked nor in a turn
	unpark    sync.Cond // on t.mu
	running   sync.WaitGroup

	next        int  // the socket and direction that are due for a turn; see serveShared
	ownerAsleep bool // the owner has built its poll set, and has not polled since
}

// A turn lets one goroutine at a time work on a direction of a socket without t.mu.
type turn struct {
	claimed bool       // a goroutine has the turn; others can see that only between its beginIO and endIO
	blocked bool       // the latest I/O of a turn left the socket full or empty
	io      sync.Mutex // held from beginIO to endIO; locked after t.mu
}

// SetWorkers lets up to n goroutines help the owner with large transfers on sockets. Each starts when
// it is first needed, and ends with Close. No request may be outstanding.
func (t *Transport) SetWorkers(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.workers.limit = n
	t.sampler.rank.HasSpareCPUs = n > 0
}

// shared reports whether q, a queue of c, has enough data to be served in turns.
func (c *conn) shared(q *queue) bool {
	return q.bytes >= minShared && c.t.workers.limit > 0 && c.err == nil
}

// sendsInTurns and receivesInTurns report whether that direction of s is left to serveShared.
func (s *socket) sendsInTurns() bool    { return s.tx.claimed || s.c.shared(&s.c.sends) }
func (s *socket) receivesInTurns() bool { return s.rx.claimed || s.c.shared(&s.c.recvs) }

// needsSendTurn and needsRecvTurn report whether that direction of s waits for a turn.
func (s *socket) needsSendTurn() bool {
	return !s.tx.claimed && s.c.shared(&s.c.sends) && s.tx.bytes > 0
}
func (s *socket) needsRecvTurn() bool {
	return !s.rx.claimed && s.c.shared(&s.c.recvs) && s.wantsInput()
}

// burst returns the number of bytes after which the caller must stop serving a direction of a socket.
func (u *turn) burst() int {
	if u.claimed {
		return turnBytes
	}
	return maxBurst
}

// serveShared takes turns on the sockets of the shared queues until one of them moves data, and reports whether one
// did. The caller must hold t.mu, which is released meanwhile.
func (t *Transport) serveShared() (moved bool) {
	first := t.workers.next

	// Sockets may come and go during a turn. One that is skipped as a result gets the next one.
	for i := 0; i < 2*len(t.sockets); i++ {
		index := (first + i) % (2 * len(t.sockets))
		s := t.sockets[index/2]
		sending := index%2 == 0
		switch {
		case sending && s.needsSendTurn():
			t.workers.next = index + 1
			moved = s.tx.take(s.progressSends)
		case !sending && s.needsRecvTurn():
			t.workers.next = index + 1
			moved = s.rx.take(s.progressRecvs)
		}
		if moved {
			return true
		}
	}
	return false
}

// take claims the turn for a call of progress, and reports whether that moved data.
func (u *turn) take(progress func() int) (moved bool) {
	u.claimed = true
	defer func() { u.claimed = false }()

	return progress() > 0
}

// beginIO releases t.mu if the caller has claimed u, a turn of s, and otherwise does nothing. Until endIO, the
// caller may use only the descriptor, its own vector, the memory to transfer, and its direction of s.tls. It
// must not keep pointers to the entries of any queue, because other goroutines may move them meanwhile.
func (s *socket) beginIO(u *turn) {
	if !u.claimed {
		return
	}
	if !u.blocked { // the socket has kept up so far, so another CPU may help
		s.t.recruit()
	}
	u.io.Lock()
	s.t.mu.Unlock()
}

// endIO undoes beginIO. It returns false if the connection has failed in between, in which case the
// requests have completed and the caller must ignore the outcome of the I/O.
func (s *socket) endIO(u *turn, blocked bool) (ok bool) {
	if !u.claimed {
		return true
	}
	u.io.Unlock()
	s.t.mu.Lock()

	u.blocked = blocked
	return s.c.err == nil
}

// awaitIO waits until no goroutine is doing I/O on a socket or a buffer of c, and completes the sends that such
// I/O has finished. The wait is short and does not depend on the peer, because the sockets do not block. The
// caller must hold t.mu, and must fail c before it releases t.mu. Otherwise a worker could begin new I/O.
func (c *conn) awaitIO() {
	for _, s := range c.sockets {
		s.awaitIO()
	}
}

func (s *socket) awaitIO() {
	s.rx.io.Lock()
	defer s.rx.io.Unlock()
	s.tx.io.Lock()
	defer s.tx.io.Unlock()

	// Count a worker's last write before the connection fails. The peer may have closed precisely because it has
	// received those bytes, and the send must then succeed.
	s.advanceSends()
}

// recruit gets one more worker to look at the shared queues, if they have enough data for it.
func (t *Transport) recruit() {
	w := &t.workers
	available := w.parked > 0 || w.started < w.limit
	if !available || w.searching > 0 || t.closed || t.backlog() < minBacklog {
		return
	}

	w.searching++
	if w.parked > 0 {
		w.parked--
		w.unpark.Signal()
		return
	}
	w.started++
	w.running.Go(t.work)
}

// backlog returns the number of bytes in the shared queues that nobody is serving.
func (t *Transport) backlog() int {
	total := 0
	for _, s := range t.sockets {
		if s.needsSendTurn() {
			total += s.tx.bytes
		}
		if s.needsRecvTurn() {
			total += s.c.recvs.bytes / len(s.c.sockets)
		}
	}
	return total
}

// work is the body of a worker.
func (t *Transport) work() {
	t.mu.Lock()
	defer t.mu.Unlock()

	for {
		t.workUntilIdle()
		if t.closed {
			return
		}

		// If the owner went to sleep while this worker had a turn, it is not watching that socket. Wake it, so that
		// it builds a new poll set.
		t.wakeOwner()
		t.workers.parked++
		t.workers.unpark.Wait()
	}
}

// workUntilIdle serves the shared queues until none has moved data for workerSpin, or t is closed. The
// caller must hold t.mu and count as searching, which it no longer does afterward.
func (t *Transport) workUntilIdle() {
	w := &t.workers
	w.searching--

	lastMoved := time.Now()
	for !t.closed {
		moved := t.serveShared()
		if t.done.Ready() {
			t.wakeOwner()
		}
		if moved {
			lastMoved = time.Now()
			continue
		}
		if time.Since(lastMoved) > workerSpin {
			return
		}

		w.searching++
		t.mu.Unlock()
		spinwait.Gosched()
		t.mu.Lock()
		w.searching--
	}
}

// wakeOwner ends the owner's sleep, if it has begun one. The caller must hold t.mu.
func (t *Transport) wakeOwner() {
	if t.workers.ownerAsleep {
		t.workers.ownerAsleep = false
		t.Wake()
	}
}

// stopWorkers returns when all workers have ended. t must be closed, and the caller must not hold t.mu.
func (t *Transport) stopWorkers() {
	t.workers.unpark.Broadcast()
	t.workers.running.Wait()
}
