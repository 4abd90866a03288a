package pipeline

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/transport"
)

// postRecv posts a receive for a fingerprint and n bytes of payload.
func (e *eager) postRecv(in *eagerRecv, n int) error {
	in.done, in.want = false, job.FingerprintSize+n
	e.recvs = append(e.recvs, in)
	e.pending++
	e.tracer.Begin(trace.Receiving, uint64(in.rank), n)
	return e.connections.in[in.rank].conns[0].PostRecv(transport.Request{Region: in.block.Region, Len: in.want, ID: uint64(len(e.recvs)-1)<<1 | 1})
}

// postSend posts a send of a fingerprint and n bytes of payload. It uses the same connection as
// postRecv so that acknowledgments can piggyback on data.
func (e *eager) postSend(rank int, message *staging.Block, n int) error {
	e.pending++
	e.tracer.Begin(trace.Sending, uint64(rank), n)
	return e.connections.in[rank].conns[0].PostSend(transport.Request{Region: message.Region, Len: job.FingerprintSize + n, Seq: e.job.Seq, Tag: eagerTag, ID: uint64(rank) << 1})
}

// wait blocks until all posted requests have completed.
func (e *eager) wait(ctx context.Context) error {
	for idle := 0; e.pending > 0; {
		n, err := e.tr.Poll(e.completions[:])
		if err != nil {
			return err
		}
		for i := range e.completions[:n] {
			if err := e.complete(&e.completions[i]); err != nil {
				return err
			}
		}
		if n > 0 {
			idle = 0
			continue
		}
		if idle++; idle < 2 {
			continue
		}
		if err := e.control.Err(ctx); err != nil {
			return err
		}
		e.control.SetWaitingFor(e.blockedOn())
		if err := e.tr.Wait(ctx); err != nil {
			return e.control.CauseOr(ctx, err)
		}
		idle = 0
	}
	e.recvs = e.recvs[:0]
	e.control.SetWaitingFor(-1)
	return nil
}

// complete handles a completion and validates a received message.
func (e *eager) complete(c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	e.pending--
	if c.ID&1 == 0 {
		e.tracer.End(trace.Sending, c.ID>>1)
		return nil
	}
	in := e.recvs[c.ID>>1]
	e.tracer.End(trace.Receiving, uint64(in.rank))
	in.done = true
	if c.Tag != eagerTag && c.Tag != fingerprintTag || c.N < job.FingerprintSize {
		return unexpectedMessage(e.tr, c, fmt.Sprintf("the eager message of operation %d", e.job.Seq))
	}
	if e.job.Check != nil {
		if err := e.job.Check(in.rank, e.job.Fingerprint[:], in.block.Bytes()[:job.FingerprintSize]); err != nil {
			return err
		}
	}
	if c.Seq != e.job.Seq || c.N != in.want || c.Tag != eagerTag {
		return unexpectedMessage(e.tr, c, fmt.Sprintf("%d bytes of operation %d", in.want, e.job.Seq))
	}
	return nil
}

// blockedOn returns a rank whose message has not arrived, or -1.
func (e *eager) blockedOn() int {
	for _, in := range e.recvs {
		if !in.done {
			return in.rank
		}
	}
	return -1
}

// eagerTag marks a message that contains both a fingerprint and a payload.
const eagerTag = 2
