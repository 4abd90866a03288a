package transporttest

import (
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
)

// operation tracks a posted request and its completion.
type operation struct {
	conn  transport.Conn
	rank  *rank
	kind  string // "send" or "recv"
	req   transport.Request
	done  bool
	got   transport.Completion // valid once done
	order int                  // position among the completions of the rank
}

func (op *operation) String() string {
	peer := op.conn.Peer()
	return fmt.Sprintf("rank %d: %s of %d bytes, id %d, rank %d index %d",
		op.rank.number, op.kind, op.req.Len, op.req.ID, peer.Rank, peer.Index)
}

// allDone returns a condition that holds once all of ops have completed.
func allDone(ops ...*operation) func() bool {
	return func() bool {
		for _, op := range ops {
			if !op.done {
				return false
			}
		}
		return true
	}
}

// request returns a request for n bytes at off in reg, which may be nil.
func request(reg *region, off, n int) transport.Request {
	req := transport.Request{Off: off, Len: n}
	if reg != nil {
		req.Region = reg.MemoryRegion
	}
	return req
}

// taggedRequest is like request but also sets Seq and Tag.
func taggedRequest(reg *region, off, n int, seq, tag uint32) transport.Request {
	req := request(reg, off, n)
	req.Seq = seq
	req.Tag = tag
	return req
}

// endpoint is one end of a connection.
type endpoint struct {
	*rank
	conn transport.Conn
}

// A tryFunc is the trySend or tryRecv method of an endpoint.
type tryFunc func(transport.Request) (*operation, error)

// send posts a send of n bytes at off and fails the test on error.
func (e *endpoint) send(reg *region, off, n int) *operation {
	e.Helper()
	return e.mustPost(e.trySend, request(reg, off, n))
}

// sendTagged is like send but also sets Seq and Tag.
func (e *endpoint) sendTagged(reg *region, off, n int, seq, tag uint32) *operation {
	e.Helper()
	return e.mustPost(e.trySend, taggedRequest(reg, off, n, seq, tag))
}

// recv posts a receive of n bytes at off and fails the test on error.
func (e *endpoint) recv(reg *region, off, n int) *operation {
	e.Helper()
	return e.mustPost(e.tryRecv, request(reg, off, n))
}

// postUnmatchedRecv posts a receive of n bytes into a new region. The check sends no message for it.
func (e *endpoint) postUnmatchedRecv(n int) *operation {
	e.Helper()
	return e.recv(e.region(n), 0, n)
}

func (e *endpoint) mustPost(try tryFunc, req transport.Request) *operation {
	e.Helper()
	op, err := try(req)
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

// try gives req an ID and posts it. It returns the operation even after an error, for use in messages.
func (e *endpoint) try(kind string, post func(transport.Request) error, req transport.Request) (*operation, error) {
	e.posts++
	req.ID = e.posts<<16 | 0xabcd // catches transports that treat the ID as an index
	op := &operation{conn: e.conn, rank: e.rank, kind: kind, req: req}

	if err := post(req); err != nil {
		return op, err
	}
	e.pending[req.ID] = op
	return op, nil
}

// wantSuccess checks that op succeeded and transferred n bytes.
func (e *endpoint) wantSuccess(op *operation, n int) {
	e.Helper()
	switch {
	case !op.done:
		e.Errorf("%v is not done", op)
	case op.got.Err != nil:
		e.Errorf("%v: %v", op, op.got.Err)
	case op.got.N != n:
		e.Errorf("%v: transferred %d bytes, want %d", op, op.got.N, n)
	}
}

// exchange checks that the connection works by sending one byte to peer.
func (e *endpoint) exchange(peer *endpoint) {
	e.Helper()
	const seed = 77
	src := e.filled(1, seed)
	dst := peer.region(1)

	send := e.send(src, 0, 1)
	recv := peer.recv(dst, 0, 1)
	e.await(send, recv)

	e.wantSuccess(send, 1)
	peer.wantSuccess(recv, 1)
	dst.wantBytes("one-byte message", 0, src.data)
}

// wantPostError checks that a new request fails with one of causes, either when it is posted or in
// its completion.
func (e *endpoint) wantPostError(try tryFunc, causes ...error) {
	e.Helper()
	op, err := try(transport.Request{})
	if err == nil {
		e.await(op)
		err = op.got.Err
	}

	if err == nil {
		e.Errorf("%v on a dead connection succeeded", op)
		return
	}
	e.wantError(err, causes...)
}
