package intranode

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/sys/prefetch"
)

// The number of polls before a wait is handed to the transport. With one CPU per rank, spinning
// lasts about a microsecond, which covers most back-to-back operations. When oversubscribed, it
// covers only the latency of a store from another CPU.
const (
	spins               = 1000
	spinsOversubscribed = 30
)

// ErrRootMismatch indicates that ranks passed different roots. If each rank named itself, the
// mismatch is detected only in the next operation.
var ErrRootMismatch = errors.New("ranks disagree about the root")

// nextHeader starts an operation and returns the header to fill in and publish.
//
// Headers are double-buffered: operation n overwrites the header of operation n-2. That is safe
// once every peer has published header n-1. Most operations read all headers anyway; if the
// previous one did not, nextHeader waits for them.
func (n *Node) nextHeader(ctx context.Context, j *job.Job) (*header, error) {
	n.setJob(j)
	c := &n.counters
	if c.read != c.headers {
		for i := range n.segments {
			if err := n.wait(ctx, i, n.Ranks, n.headerOffset(), c.headers); err != nil {
				return nil, err
			}
			if n.segments[i].headers[c.headers&1].digest != c.digest {
				return nil, n.mismatch(i)
			}
		}
		c.read = c.headers
	}
	c.headers++
	c.digest = c.digest*digestFactors[0] + digest(&j.Fingerprint)
	own := &n.segments[n.localRank]
	*(*[job.FingerprintSize]byte)(own.fingerprint(int(c.headers & 1))) = j.Fingerprint
	return own.headers[c.headers&1], nil
}

// publish makes this rank's header and all earlier writes visible to peers. It then prefetches the
// cache lines that the next operation will write, overlapping that with the wait for peers.
func (n *Node) publish() {
	own, c := &n.segments[n.localRank], &n.counters
	hdr := own.headers[c.headers&1]
	hdr.digest = c.digest
	atomic.StoreUint64(&hdr.seq, c.headers)
	n.SharedMemory.Notify()
	prefetch.Write(own.header(c.headers + 1))
	prefetch.Write(own.eagerBuffer(c.eagerBuffers + 1)[:n.op.prefetchLen])
	n.op.prefetchLen = 0
}

// eagerBuffer returns the eager buffer of local rank i for the current operation.
func (n *Node) eagerBuffer(i int) []byte { return n.segments[i].eagerBuffer(n.counters.eagerBuffers) }

// fillEagerBuffer copies this rank's input to its eager buffer.
func (n *Node) fillEagerBuffer() { n.op.prefetchLen = copy(n.eagerBuffer(n.localRank), n.op.source) }

// headerOffset returns the segment offset of the current header's sequence number.
func (n *Node) headerOffset() int { return int(n.counters.headers&1) * headerSize }

// waitHeader waits for the header of local rank i and verifies its digest. See wait for ranks.
func (n *Node) waitHeader(ctx context.Context, i int, ranks []int) (*header, error) {
	hdr := n.segments[i].headers[n.counters.headers&1]
	if !hdr.poll(n.counters.headers, n.spins, n.op.longHeader) {
		if err := n.sleep(ctx, i, ranks, n.headerOffset(), n.counters.headers); err != nil {
			return nil, err
		}
	}
	if hdr.digest != n.counters.digest {
		return nil, n.mismatch(i)
	}
	return hdr, nil
}

// poll reports whether hdr reaches seq within the given number of polls. If long is set, it also loads
// the second cache line, so that it arrives together with the first instead of after it.
func (hdr *header) poll(seq uint64, polls int, long bool) bool {
	for range polls {
		if long {
			prefetch.Read(&hdr.data[len(hdr.data)-1])
		}
		if atomic.LoadUint64(&hdr.seq) >= seq {
			return true
		}
	}
	return false
}

// wait blocks until the word at off in the segment of local rank i is at least value. ranks lists
// all ranks that the caller is going to wait for, so that one sleep can cover them all.
func (n *Node) wait(ctx context.Context, i int, ranks []int, off int, value uint64) error {
	word := n.segments[i].word(off)
	for range n.spins {
		if atomic.LoadUint64(word) >= value {
			return nil
		}
	}
	return n.sleep(ctx, i, ranks, off, value)
}

func (n *Node) sleep(ctx context.Context, i int, ranks []int, off int, value uint64) error {
	n.control.SetWaitingFor(n.Ranks[i])
	n.control.Tracer.BeginPeer(trace.Waiting, 0, n.Ranks[i], 0)
	defer n.control.Tracer.End(trace.Waiting, 0)
	for word := n.segments[i].word(off); ; {
		if err := n.control.Err(ctx); err != nil {
			return err
		}
		reached, err := n.SharedMemory.Await(ctx, ranks, off, value)
		if reached || atomic.LoadUint64(word) >= value { // the caller waits for the other ranks in turn
			n.control.SetWaitingFor(-1)
			return nil
		}
		if err != nil {
			return n.control.CauseOr(ctx, err)
		}
	}
}

// signal publishes signal k of the current operation, counting from 1.
func (n *Node) signal(k int) {
	atomic.StoreUint64(n.segments[n.localRank].signals, n.counters.signals+uint64(k))
	n.SharedMemory.Notify()
}

// waitSignal waits for signal k of local rank i. Signal 0 is the header, which has already been
// read. See wait for ranks.
func (n *Node) waitSignal(ctx context.Context, i int, ranks []int, k int) error {
	if k == 0 {
		return nil
	}
	return n.wait(ctx, i, ranks, signalsOffset, n.counters.signals+uint64(k))
}

// waitAllSignals waits for signal k of every local rank.
func (n *Node) waitAllSignals(ctx context.Context, k int) error {
	for i := range n.segments {
		if err := n.waitSignal(ctx, i, n.Ranks, k); err != nil {
			return err
		}
	}
	return nil
}

// mismatch returns an error that explains why the digest of local rank i differs from this rank's.
func (n *Node) mismatch(i int) error {
	if parity := int(n.counters.headers & 1); n.op.Check != nil {
		want, got := n.segments[n.localRank].fingerprint(parity), n.segments[i].fingerprint(parity)
		if err := n.op.Check(n.Ranks[i], want, got); err != nil {
			return err
		}
	}
	return n.rootMismatch(i)
}

func (n *Node) rootMismatch(i int) error {
	return fmt.Errorf("%w: ranks %d and %d both acted as the root of an earlier operation", ErrRootMismatch, n.Rank, n.Ranks[i])
}

// release publishes that this rank no longer accesses its peers' buffers.
func (n *Node) release() { atomic.StoreUint64(n.segments[n.localRank].released, n.counters.headers) }
