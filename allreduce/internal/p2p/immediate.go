package p2p

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/transport"
)

// tryImmediate transfers a small message without queuing it, which saves most of its time, and
// reports whether it did. That requires an idle Engine and a [transport.ImmediateConn]. Otherwise the
// caller must submit m, which also reports any error that occurred here.
func (e *Engine) tryImmediate(ctx context.Context, m *Message) bool {
	if e.peers == nil || e.pending > 0 || e.polling || m.Data.Len() > maxInline || m.Data.Device() != nil {
		return false
	}
	p := e.peers[m.Peer]
	if p == nil || p.immediate == nil || e.err != nil || e.cfg.Health.Err() != nil || ctx.Err() != nil {
		return false
	}
	if m.Send {
		return e.trySend(p, m)
	}
	return e.tryRecv(p, m)
}

// skip accounts for a message that bypassed s.
func (s *stream) skip() {
	s.posted.requests++
	s.completed.requests++
	s.submitted++
	s.retired++
}

func (e *Engine) trySend(p *peer, m *Message) bool {
	s, slot := &p.streams[sendID], p.slots[:headerSize+m.Data.Len()]
	m.putHeader(slot)
	if safecopy.Copy(slot[headerSize:], m.Data.Bytes()) != nil || !p.immediate.TrySend(slot, s.posted.requests) {
		return false
	}
	s.skip()
	return true
}

func (e *Engine) tryRecv(p *peer, m *Message) bool {
	slot := p.slots[:slotSize]
	n, seq, ok := p.immediate.TryRecv(slot)
	if !ok {
		return false
	}
	err := e.checkReceived(p, m, &transport.Completion{N: n, Seq: seq}, slot, m.Data.Len())
	if err == nil {
		err = safecopy.Copy(m.Data.Bytes(), slot[headerSize:])
	}
	if err != nil {
		e.setError(err)
		return false
	}
	p.streams[recvID].skip()
	return true
}
