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
	kind string
	req  transport.Request
	done bool
	got  transport.Completion
}

func (op *operation) String() string {
	p := op.conn.Peer()
	return fmt.Sprintf("rank %d: %s of %d bytes, id %d, rank %d lane %d", op.rank.n, op.kind, op.req.Len, op.req.ID, p.Rank, p.Lane)
}

// send posts a send of n bytes at off and fails the test on error.
func (e *endpoint) send(reg *region, off, n int, seq, tag uint32) *operation {
	e.Helper()
	return e.must(e.trySend(request(reg, off, n, seq, tag)))
}

// recv posts a receive of n bytes at off and fails the test on error.
func (e *endpoint) recv(reg *region, off, n int) *operation {
	e.Helper()
	return e.must(e.tryRecv(request(reg, off, n, 0, 0)))
}

func (e *endpoint) must(op *operation, err error) *operation {
	e.Helper()
	if err != nil {
		e.Fatalf("post %v: %v", op, err)
	}
	return op
}

func (e *endpoint) trySend(req transport.Request) (*operation, error) {
	return e.try("send", e.conn.PostSend, req)
}

func (e *endpoint) tryRecv(req transport.Request) (*operation, error) {
	return e.try("recv", e.conn.PostRecv, req)
}

func (e *endpoint) try(kind string, post func(transport.Request) error, req transport.Request) (*operation, error) {
	e.lastID++
	req.ID = e.lastID<<16 | 0xabcd // catches transports that treat the ID as an index
	o := &operation{conn: e.conn, rank: e.rank, kind: kind, req: req}
	err := post(req)
	if err == nil {
		e.pending[req.ID] = o
	}
	return o, err
}

// request returns a request for n bytes of reg, which may be nil.
func request(reg *region, off, n int, seq, tag uint32) transport.Request {
	req := transport.Request{Off: off, Len: n, Seq: seq, Tag: tag}
	if reg != nil {
		req.Region = reg.MemoryRegion
	}
	return req
}

// wantSuccess checks that op succeeded and transferred n bytes.
func (e *endpoint) wantSuccess(op *operation, n int) {
	e.Helper()
	if !op.done {
		e.Errorf("%v is not done", op)
	} else if op.got.Err != nil {
		e.Errorf("%v: %v", op, op.got.Err)
	} else if op.got.N != n {
		e.Errorf("%v: transferred %d bytes, want %d", op, op.got.N, n)
	}
}

// exchange checks that the connection works by sending one byte to peer.
func (e *endpoint) exchange(peer *endpoint) {
	e.Helper()
	from, to := e.filled(1, 77), peer.region(1)
	send, r := e.send(from, 0, 1, 0, 0), peer.recv(to, 0, 1)
	e.await(send, r)
	e.wantSuccess(send, 1)
	peer.wantSuccess(r, 1)
	to.wantBytes("one-byte message", 0, from.b)
}

// wantPostError checks that a new request fails with one of causes, either when it is posted or in
// its completion.
func (e *endpoint) wantPostError(post func(transport.Request) (*operation, error), causes ...error) {
	e.Helper()
	op, err := post(transport.Request{})
	if err == nil {
		e.await(op)
		err = op.got.Err
	}
	if err == nil {
		e.Errorf("%v on a dead connection succeeded", op)
		return
	}
	e.fixture.wantError(err, causes...)
}
