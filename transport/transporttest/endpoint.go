package transporttest

import (
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
)

// endpoint is one end of a connection.
type endpoint struct {
	*rank
	conn transport.Conn
}

// operation tracks a posted request and its completion.
type operation struct {
	conn transport.Conn
	rank *rank
	op   string
	q    transport.Request
	done bool
	got  transport.Completion
}

func (t *operation) String() string {
	p := t.conn.Peer()
	return fmt.Sprintf("rank %d: %s of %d bytes, id %d, rank %d lane %d", t.rank.n, t.op, t.q.Len, t.q.ID, p.Rank, p.Lane)
}

// send posts a send of n bytes at off and fails the test on error.
func (l *endpoint) send(m *region, off, n int, seq, tag uint32) *operation {
	l.Helper()
	return l.must(l.trySend(request(m, off, n, seq, tag)))
}

// recv posts a receive of n bytes at off and fails the test on error.
func (l *endpoint) recv(m *region, off, n int) *operation {
	l.Helper()
	return l.must(l.tryRecv(request(m, off, n, 0, 0)))
}

func (l *endpoint) must(t *operation, err error) *operation {
	l.Helper()
	if err != nil {
		l.Fatalf("post %v: %v", t, err)
	}
	return t
}

func (l *endpoint) trySend(q transport.Request) (*operation, error) {
	return l.try("send", l.conn.PostSend, q)
}

func (l *endpoint) tryRecv(q transport.Request) (*operation, error) {
	return l.try("recv", l.conn.PostRecv, q)
}

func (l *endpoint) try(op string, post func(transport.Request) error, q transport.Request) (*operation, error) {
	l.lastID++
	q.ID = l.lastID<<16 | 0xabcd // catches transports that treat the ID as an index
	t := &operation{conn: l.conn, rank: l.rank, op: op, q: q}
	err := post(q)
	if err == nil {
		l.pending[q.ID] = t
	}
	return t, err
}

// request returns a request for n bytes of m, which may be nil.
func request(m *region, off, n int, seq, tag uint32) transport.Request {
	q := transport.Request{Off: off, Len: n, Seq: seq, Tag: tag}
	if m != nil {
		q.Region = m.MemoryRegion
	}
	return q
}

// wantSuccess checks that t succeeded and transferred n bytes.
func (l *endpoint) wantSuccess(t *operation, n int) {
	l.Helper()
	if !t.done {
		l.Errorf("%v is not done", t)
	} else if t.got.Err != nil {
		l.Errorf("%v: %v", t, t.got.Err)
	} else if t.got.N != n {
		l.Errorf("%v: transferred %d bytes, want %d", t, t.got.N, n)
	}
}

// exchange checks that the connection works by sending one byte to peer.
func (l *endpoint) exchange(peer *endpoint) {
	l.Helper()
	from, to := l.filled(1, 77), peer.region(1)
	s, r := l.send(from, 0, 1, 0, 0), peer.recv(to, 0, 1)
	l.await(s, r)
	l.wantSuccess(s, 1)
	peer.wantSuccess(r, 1)
	to.wantBytes("one-byte message", 0, from.b)
}

// wantPostError checks that a new request fails with one of causes, either when it is posted or in
// its completion.
func (l *endpoint) wantPostError(post func(transport.Request) (*operation, error), causes ...error) {
	l.Helper()
	t, err := post(transport.Request{})
	if err == nil {
		l.await(t)
		err = t.got.Err
	}
	if err == nil {
		l.Errorf("%v on a dead connection succeeded", t)
		return
	}
	l.fixture.wantError(err, causes...)
}
