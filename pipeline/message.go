package pipeline

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/transport"
)

// receive posts a message with n bytes of payload.
func (e *eager) receive(in *incoming, n int) error {
	in.came, in.want = false, job.StampSize+n
	e.due = append(e.due, in)
	e.left++
	e.meter.Begin(trace.Receiving, uint64(in.rank), n)
	return e.links.in[in.rank].conns[0].PostRecv(transport.Request{Region: in.block.Region, Len: in.want, ID: uint64(len(e.due)-1)<<1 | 1})
}

// send posts a message with n bytes of payload to a rank, on the same connection: what one way carries acknowledges what came the other.
func (e *eager) send(rank int, message *staging.Block, n int) error {
	e.left++
	e.meter.Begin(trace.Sending, uint64(rank), n)
	return e.links.in[rank].conns[0].PostSend(transport.Request{Region: message.Region, Len: job.StampSize + n, Seq: e.job.Seq, Tag: eagerTag, ID: uint64(rank) << 1})
}

// wait polls until every message has come and gone.
func (e *eager) wait(ctx context.Context) error {
	for idle := 0; e.left > 0; {
		n, err := e.tr.Poll(e.comps[:])
		if err != nil {
			return err
		}
		for i := range e.comps[:n] {
			if err := e.reap(&e.comps[i]); err != nil {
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
		if err := e.stop.Err(ctx); err != nil {
			return err
		}
		e.stop.Await(e.missing())
		if err := e.tr.Wait(ctx); err != nil {
			return e.stop.Because(ctx, err)
		}
		idle = 0
	}
	e.due = e.due[:0]
	e.stop.Await(-1)
	return nil
}

// reap takes account of a completion.
func (e *eager) reap(c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	e.left--
	if c.ID&1 == 0 {
		e.meter.End(trace.Sending, c.ID>>1)
		return nil
	}
	in := e.due[c.ID>>1]
	e.meter.End(trace.Receiving, uint64(in.rank))
	in.came = true
	if c.Tag != eagerTag && c.Tag != stampTag || c.N < job.StampSize {
		return unexpected(e.tr, c, fmt.Sprintf("the one message of operation %d", e.job.Seq))
	}
	if e.job.Check != nil {
		if err := e.job.Check(in.rank, e.job.Stamp[:], in.block.Bytes()[:job.StampSize]); err != nil {
			return err
		}
	}
	if c.Seq != e.job.Seq || c.N != in.want || c.Tag != eagerTag {
		return unexpected(e.tr, c, fmt.Sprintf("%d bytes of operation %d", in.want, e.job.Seq))
	}
	return nil
}

// missing is a rank whose message has not come, or -1.
func (e *eager) missing() int {
	for _, in := range e.due {
		if !in.came {
			return in.rank
		}
	}
	return -1
}

// eagerTag marks a message that is fingerprint and payload in one.
const eagerTag = 2
