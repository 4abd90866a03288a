package shm

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

const (
	// looks is how often Await looks before it gives way: about what another
	// processor takes to store a word and its line to come here, a few times over.
	looks = 300
	// lookUp is how many looks pass between two turns for others, where every member may have a
	// processor of its own.
	lookUp = 16
	// napFor is how long a sleeping rank first waits before it looks who is still there, and napMost how
	// many times as long later. Where more than napRanks ranks share a processor, all wait longer in proportion:
	// hundreds that look keep each other from working.
	napFor   = 2 * time.Millisecond
	napMost  = 64
	napRanks = 16
)

// awake and anyMember are what a header's bed says beside 2 and a member's rank.
const (
	awake     = 0 // the rank does not sleep
	anyMember = 1 // it waits for all others
)

// Notify wakes the members that sleep and wait for this rank.
func (t *Transport) Notify() {
	fence()
	var l lack
	for _, p := range t.team.others {
		h := p.header
		b := atomic.LoadUint64(&h.bed)
		if b != 2+uint64(t.Identity().Rank) && (b != anyMember || !l.spares(&t.team, p)) {
			continue
		}
		if atomic.CompareAndSwapUint64(&h.bed, b, awake) {
			h.ring()
		}
	}
}

// lack is on whose boards a word is missing. Mostly all that sleep wait for the same word.
type lack struct {
	off, value uint64
	boards     int // that lack it; 2 stands for more
	rank       int // of the first
}

// spares says that nobody but p itself lacks the word for which p waits.
func (l *lack) spares(m *team, p *member) bool {
	off, value := atomic.LoadUint64(&p.header.off), atomic.LoadUint64(&p.header.value)
	if off%8 != 0 || off > uint64(len(m.boards[p.rank])-8) {
		return true // p will see
	}
	if l.value != value || l.off != off {
		*l = lack{off: off, value: value}
		for rank, board := range m.boards {
			if board == nil || atomic.LoadUint64(wordOf(board[off:])) >= value {
				continue
			}
			if l.boards++; l.boards == 2 {
				break
			}
			l.rank = rank
		}
	}
	return l.boards == 0 || l.boards == 1 && l.rank == p.rank
}

// Await looks, gives way while that pays, and then sleeps.
func (t *Transport) Await(ctx context.Context, ranks []int, off int, value uint64) (bool, error) {
	m := &t.team
	w := words{m: m, of: ranks, ranks: ranks, off: off, value: value}
	if w.there() {
		return true, nil
	}
	missing := len(w.ranks)
	if m.look(&w) {
		return true, nil
	}
	return m.sleep(ctx, &w, missing)
}

// words is what a rank waits for: that the word at off has reached value on the boards of ranks.
type words struct {
	m     *team
	of    []int   // all ranks that it waits for
	ranks []int   // those whose words are not there yet, as far as is known
	next  *uint64 // the first one's
	off   int
	value uint64
}

func (w *words) there() bool {
	for {
		if w.next != nil {
			if atomic.LoadUint64(w.next) < w.value {
				return false
			}
			w.ranks, w.next = w.ranks[1:], nil
		}
		if len(w.ranks) == 0 {
			return true
		}
		w.next = wordOf(w.m.boards[w.ranks[0]][w.off:])
	}
}

// missing reports whether the waiter still needs the word of rank. A rank that stored its word and
// then closed the transport has done its part.
func (w *words) missing(rank int) bool {
	return slices.Contains(w.ranks, rank) && atomic.LoadUint64(wordOf(w.m.boards[rank][w.off:])) < w.value
}

// bed says for whom the rank sleeps.
func (w *words) bed() uint64 {
	others := len(w.of)
	if slices.Contains(w.of, w.m.t.Identity().Rank) {
		others--
	}
	if others == len(w.m.others) {
		return anyMember
	}
	return 2 + uint64(w.ranks[0])
}

func (m *team) look(w *words) bool {
	between := 1
	if !m.turns.Crowded {
		between = lookUp
		for range looks {
			if w.there() {
				return true
			}
		}
	}
	defer m.turns.End()
	for again := m.turns.Begin(); again; again = m.turns.GiveWay() {
		for range between {
			if w.there() {
				return true
			}
			pause()
		}
	}
	return false
}

// sleep naps until the words have come, Wake, the end of ctx, or a
// member's. It also returns when fewer words are missing than before: whoever waits says for whom.
func (m *team) sleep(ctx context.Context, w *words, missing int) (bool, error) {
	for long := m.napFor; ; long = min(4*long, napMost*m.napFor) {
		if m.nap(w, long) {
			return true, nil
		}
		m.follow.Watch(ctx)
		peer := w.ranks[0]
		switch {
		case ctx.Err() != nil:
			return false, ctx.Err()
		case m.closed.Load():
			return false, m.t.OpError("await", peer, transport.ErrClosed)
		case m.woken.Swap(false) || len(w.ranks) < missing:
			return false, nil
		}
		if p, err := m.gone(w); err != nil && !w.there() {
			return false, m.t.OpError("await", p, fmt.Errorf("%w (while waiting for rank %d)", err, w.ranks[0]))
		}
		m.t.MoveToHomeCPU()
	}
}

// nap waits on this rank's futex, for so long at most. It returns early after Wake and Close,
// and when a member has left.
//
// No wake-up is lost. The rank stores what it waits for, then that it sleeps, and then looks at the words
// again; a writer stores its word, and then looks who sleeps. So either the rank sees the word or the
// writer sees the rank. A bell that is rung between the last look and the system call is not what it was,
// and the call returns. A rank that waits for some others names one whose word is missing: when that has
// come before the sleep, it names the next.
//
// Where a rank waits for all others, only the last of them wakes it: a writer looks at all words after
// it has stored its own, so the one whose store came last sees them all there.
func (m *team) nap(w *words, long time.Duration) (there bool) {
	h := m.header
	m.asleep.Store(true)
	defer m.asleep.Store(false)
	defer atomic.StoreUint64(&h.bed, awake)
	for start := time.Now(); ; {
		bell := atomic.LoadUint32(&h.bell)
		if w.there() {
			return true
		}
		atomic.StoreUint64(&h.off, uint64(w.off))
		atomic.StoreUint64(&h.value, w.value)
		bed := w.bed()
		atomic.StoreUint64(&h.bed, bed)
		fence()
		left := long - time.Since(start)
		if w.there() {
			return true
		}
		if w.bed() != bed {
			continue
		}
		if left <= 0 || m.woken.Load() || m.closed.Load() || atomic.SwapUint32(&h.leave, 0) != 0 {
			return false
		}
		futexWait(&h.bell, bell, left)
	}
}

// gone finds a member whose end makes waiting for ranks vain, and how it ended: any that died, or one of
// them that has left. To ask the system about all would cost each rank a call for each other, so a rank asks
// about the first that it waits for and about its neighbour, and tells the others who is dead.
func (m *team) gone(w *words) (rank int, how error) {
	for i, p := range m.others {
		dead := atomic.LoadUint64(&p.header.dead) != 0
		if !dead && (p.rank == w.ranks[0] || i == m.neighbour) {
			dead = !m.memory.lives(p.number)
		}
		switch left := atomic.LoadUint64(&p.header.left) != 0; { // set before the lock ends
		case left && w.missing(p.rank):
			return p.rank, transport.ErrPeerClosed
		case !left && dead:
			atomic.StoreUint64(&p.header.dead, 1)
			return p.rank, transport.ErrPeerLost
		}
	}
	return -1, nil
}
