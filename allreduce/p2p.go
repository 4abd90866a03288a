package allreduce

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	// AnySource makes a receive or probe accept messages from all ranks (MPI_ANY_SOURCE). If matching messages
	// from several ranks have arrived, these ranks are served in turn, whichever transports they use.
	AnySource = p2p.Any
	// AnyTag makes a receive or probe accept messages with any tag (MPI_ANY_TAG).
	AnyTag = p2p.Any
	// MaxTag is the largest tag. The smallest is 0.
	MaxTag = p2p.MaxTag
	// MaxBufferedSend is the length in bytes of the longest message whose send does not wait for the
	// receiver; see [Send].
	MaxBufferedSend = p2p.MaxBuffered
)

// A Status describes a message (MPI_Status).
type Status struct {
	Source int // the rank that sent it
	Tag    int
	Count  int // the number of elements
	Type   reduce.Type
}

func newStatus(s p2p.Status) Status {
	elemSize := max(s.Type.Size(), 1) // 0 if there is no message, or if a faulty peer has sent an unknown type
	return Status{Source: s.Source, Tag: s.Tag, Count: s.Bytes / elemSize, Type: s.Type}
}

// Send sends src to rank peer with tag 0 (MPI_Send). The receive must have the same element type. src
// may be reused when Send returns, which can be before peer has received the message; [Group.Close]
// waits for it to arrive.
//
// A send of up to [MaxBufferedSend] bytes is buffered, and returns without waiting for peer. That holds as long
// as the messages from this rank that peer has not yet received total at most 256 KiB, where each message
// counts as its length plus 256 bytes. Any other send may wait for the matching receive, so two ranks that both
// call Send before Recv can deadlock. To avoid that, start the receive first with [Group.Start], or use
// [Batch]. A blocking send from a rank to itself is always buffered.
//
// Sends and receives progress independently of each other and of collectives, including those started
// earlier.
func Send[T any](ctx context.Context, g *Group, src []T, peer int) error {
	return SendTagged(ctx, g, src, peer, 0)
}

// SendTagged is like [Send] with a tag from 0 to [MaxTag], by which receives select their messages.
//
// Messages do not overtake each other (MPI 4.1, section 3.5). If several messages from one source match a
// receive, it gets the one that was sent first. If several pending receives match a message, it goes to the one
// that was issued first. A receive can skip any number of earlier messages with other tags, in amortized
// constant time for each, and those remain available to later receives.
func SendTagged[T any](ctx context.Context, g *Group, src []T, peer, tag int) error {
	datatype, data := reduce.TypeOf[T](), mem.Of(src)
	if datatype == 0 {
		return typeError[T](observe.Send)
	}
	if err := g.admitMessage(p2p.Send, peer, tag, data); err != nil {
		return err
	}

	done, err := g.p2p.TrySend(ctx, peer, tag, datatype, data.Bytes())
	if !done {
		_, err = g.p2p.Do(ctx, []p2p.Message{{Kind: p2p.Send, Peer: peer, Tag: tag, Type: datatype, Data: data}})
	}
	return g.noteResult(err)
}

// SendRequest returns the request that [Send] runs. To send with a tag, as [SendTagged] does, set its Tag
// field.
func SendRequest[T any](src []T, peer int) Request {
	r := Request{kind: sendRequest, peer: peer}
	setBuffers(&r, nil, src)
	return r
}

// Recv receives the next message with tag 0 from rank peer, which may be [AnySource], into dst. If the
// message has a different type or length, Recv aborts the group with [ErrMismatch].
//
// If ctx is done before a message has matched, the receive is withdrawn: the error wraps [ErrWithdrawn] and the
// error of ctx, and the group remains usable. If a deadline expired during the wait, the error is also an
// [ErrTimeout] that names the straggler; see "Contexts" in the package comment. Once a message has matched, ctx
// no longer applies: the receive runs until it completes, its peer fails or Config.OpTimeout expires.
//
// A program can therefore poll by calling Recv with a short deadline in a loop, and never loses a message.
// Finding the straggler after each such call would be expensive, so Ringo does that in the background, about
// once per second. The errors of a polling loop may thus name no rank, or the rank that an earlier search
// found. See [Batch] for polling several receives at once.
//
// Recv fails with [ErrPeerLeft] if peer has closed the group and left no matching message. With AnySource, it
// fails once that is true of all other ranks. In both cases, the group remains usable.
func Recv[T any](ctx context.Context, g *Group, dst []T, peer int) error {
	return RecvTagged(ctx, g, dst, peer, 0)
}

// RecvTagged is like [Recv] for a message with the given tag, which may be [AnyTag].
func RecvTagged[T any](ctx context.Context, g *Group, dst []T, peer, tag int) error {
	datatype, data := reduce.TypeOf[T](), mem.Of(dst)
	if datatype == 0 {
		return typeError[T](observe.Recv)
	}
	if err := g.admitMessage(p2p.Recv, peer, tag, data); err != nil {
		return err
	}

	done, err := g.p2p.TryRecv(ctx, peer, tag, datatype, data.Bytes(), nil)
	if !done {
		_, err = g.p2p.Do(ctx, []p2p.Message{{Kind: p2p.Recv, Peer: peer, Tag: tag, Type: datatype, Data: data}})
	}
	return g.noteResult(err)
}

// RecvRequest returns the request that [Recv] runs. To select a tag, as [RecvTagged] does, set its Tag field.
func RecvRequest[T any](dst []T, peer int) Request {
	r := Request{kind: recvRequest, peer: peer}
	setBuffers(&r, dst, nil)
	return r
}

// RecvUpTo is like [Recv] for a message of at most len(dst) elements with the given tag, which may be
// [AnyTag] (MPI_Recv). The message is in dst[:status.Count], and the rest of dst is untouched. An empty
// message may have any type.
func RecvUpTo[T any](ctx context.Context, g *Group, dst []T, source, tag int) (status Status, err error) {
	datatype, data := reduce.TypeOf[T](), mem.Of(dst)
	if datatype == 0 {
		return Status{}, typeError[T](observe.Recv)
	}
	if err := g.admitMessage(p2p.RecvUpTo, source, tag, data); err != nil {
		return Status{}, err
	}

	var s p2p.Status
	done, err := g.p2p.TryRecv(ctx, source, tag, datatype, data.Bytes(), &s)
	if !done {
		s, err = g.p2p.Do(ctx, []p2p.Message{{Kind: p2p.RecvUpTo, Peer: source, Tag: tag, Type: datatype, Data: data}})
	}
	return newStatus(s), g.noteResult(err)
}

// RecvUpToRequest returns the request that [RecvUpTo] runs. [Work.Status] describes its message.
func RecvUpToRequest[T any](dst []T, source, tag int) Request {
	r := Request{kind: recvUpToRequest, peer: source, Tag: tag}
	setBuffers(&r, dst, nil)
	return r
}

// RecvNew is like [RecvUpTo], but returns the message in a new slice of the right length (MPI_Mprobe and
// MPI_Mrecv). maxCount is the most elements that the caller is willing to allocate; a longer message
// aborts the group with [ErrMismatch].
func RecvNew[T any](ctx context.Context, g *Group, maxCount, source, tag int) ([]T, Status, error) {
	if maxCount < 0 {
		return nil, Status{}, errs.Invalidf("recv: maxCount is %d, want 0 or more", maxCount)
	}
	if err := reduce.CheckType[T](); err != nil {
		return nil, Status{}, errs.Invalidf("recv: %w", err)
	}

	var dst []T
	datatype := reduce.TypeOf[T]()
	elemSize := datatype.Size()
	alloc := func(bytes int) mem.Memory {
		dst = make([]T, bytes/elemSize)
		return mem.Of(dst)
	}
	limit := min(maxCount, math.MaxInt/elemSize) * elemSize

	status, err := g.transfer(ctx, p2p.Message{Kind: p2p.RecvUpTo, Peer: source, Tag: tag, Type: datatype, Alloc: alloc, Limit: limit})
	if err != nil {
		return nil, Status{}, err
	}
	return dst, newStatus(status), nil
}

// Probe waits for a message that [RecvUpTo] with the same source and tag would get, and describes it without
// receiving it (MPI_Probe). If ctx ends or the source closes the group, Probe fails in the same way as [Recv].
// Another goroutine may receive the message between Probe and the caller's own receive. [RecvNew] avoids that
// race, because it finds the length and receives the message in one step.
func (g *Group) Probe(ctx context.Context, source, tag int) (Status, error) {
	s, err := g.transfer(ctx, p2p.Message{Kind: p2p.Probe, Peer: source, Tag: tag})
	return newStatus(s), err
}

// TryProbe is like [Group.Probe], but reports false instead of waiting (MPI_Iprobe). Repeated calls
// eventually find a message that has been sent.
func (g *Group) TryProbe(source, tag int) (status Status, found bool, err error) {
	if err := g.admitMessage(p2p.Probe, source, tag, mem.Memory{}); err != nil {
		return Status{}, false, err
	}
	s, found, err := g.p2p.TryProbe(source, tag)
	return newStatus(s), found, g.noteResult(err)
}

// typeError returns the error of the named operation for a T that cannot be an element type.
func typeError[T any](operation string) error {
	return errs.Invalidf("%s: %w", operation, reduce.CheckType[T]())
}

// transfer validates m and runs it as a transfer.
func (g *Group) transfer(ctx context.Context, m p2p.Message) (p2p.Status, error) {
	if err := g.admitMessage(m.Kind, m.Peer, m.Tag, m.Data); err != nil {
		return p2p.Status{}, err
	}
	status, err := g.p2p.Do(ctx, []p2p.Message{m})
	return status, g.noteResult(err)
}

// admitMessage begins a call that consists of one message, and validates its peer, its tag and its buffer.
func (g *Group) admitMessage(kind p2p.Kind, peer, tag int, data mem.Memory) error {
	if g.ledger.CountsCalls() && kind != p2p.Send {
		g.ledger.CountCall(observe.Now())
	}
	if err := g.announce(true); err != nil {
		return err
	}

	if !g.isAddress(peer, tag) { // saves a call
		if err := g.checkAddress(kind, peer, tag); err != nil {
			return err
		}
	}
	return heap.CheckLive(data)
}

// isAddress reports whether peer and tag are valid, and not wildcards.
func (g *Group) isAddress(peer, tag int) bool {
	return uint(peer) < uint(g.size) && uint(tag) <= MaxTag
}

// checkAddress validates the peer and the tag of a message, which may be wildcards unless it is a send.
func (g *Group) checkAddress(kind p2p.Kind, peer, tag int) error {
	acceptsAny := kind != p2p.Send
	switch {
	case !g.isAddress(peer, 0) && (!acceptsAny || peer != AnySource):
		return errs.Invalidf("%s: peer is %s, want 0 to %d", kind.Name(), formatSelector(peer, "AnySource"), g.size-1)
	case !g.isAddress(0, tag) && (!acceptsAny || tag != AnyTag):
		return errs.Invalidf("%s: tag is %s, want 0 to %d", kind.Name(), formatSelector(tag, "AnyTag"), MaxTag)
	}
	return nil
}

// formatSelector formats a peer or a tag, whose wildcard has the given name.
func formatSelector(value int, wildcard string) string {
	if value == p2p.Any {
		return wildcard
	}
	return strconv.Itoa(value)
}

// Batch returns a request that runs sends and receives concurrently and completes when all have
// completed, like ncclGroupStart and ncclGroupEnd. The peers need not batch their operations in the
// same way. A batch may contain other batches, but no collectives, and a receive buffer must not
// overlap any other buffer in it. Tags and events belong on the requests in it, not on the batch.
//
// If the context of a batch ends before the batch has completed, the outcome depends on the batch:
//
//   - If it contains a send, the group is aborted.
//   - If it contains only receives, and none has matched a message, all are withdrawn as described for [Recv].
//   - If it contains only receives, and all have matched, it completes as usual.
//   - If only some receives have matched and the context is canceled, the unmatched ones are given up. The
//     error does not wrap [ErrWithdrawn], because the batch has consumed messages.
//   - If only some receives have matched and the deadline expires, the others get another Config.PeerTimeout
//     to match. If they do not, the group is aborted with [ErrTimeout].
//
// To poll for messages that may arrive more than Config.PeerTimeout apart, start the batch without a deadline,
// and pass the deadline to [Work.Wait].
//
// If a receive fails with [ErrPeerLeft], the batch returns that error once its other requests have completed.
func Batch(requests ...Request) Request {
	r := Request{kind: batchRequest, batch: make([]Request, 0, len(requests))}
	for i := range requests {
		if err := requests[i].checkBatch(); err != nil {
			r.err = err
		}
		r.batch = append(r.batch, requests[i].flatten()...)
	}
	return r
}

// checkBatch returns an error if r is a batch with settings that would have no effect.
func (r *Request) checkBatch() error {
	if r.kind != batchRequest {
		return nil
	}
	if r.Tag != 0 || r.WaitEvent != nil || r.DoneEvent != nil {
		return errs.Invalidf("batch: Tag, WaitEvent or DoneEvent is set; set it on the requests in the batch")
	}
	return r.err
}

// inlineMessages is the size of the largest batch that is validated without allocating.
const inlineMessages = 4

// doMessages runs a send, a receive or a batch.
func (g *Group) doMessages(ctx context.Context, r *Request) error {
	if p := r.persistent; p != nil { // keeps p.Close from releasing the buffers meanwhile
		p.runs.Add(1)
		defer p.runs.Add(-1)
	}

	messages, err := g.messagesOf(r, make([]p2p.Message, 0, inlineMessages))
	if err != nil {
		return err
	}
	if len(messages) == 1 {
		if done, err := g.p2p.Try(ctx, &messages[0]); done {
			return err
		}
	}
	_, err = g.p2p.Do(ctx, messages)
	return err
}

// messagesOf validates a send, a receive or a batch. It returns the messages, in buf if they fit.
func (g *Group) messagesOf(r *Request, buf []p2p.Message) ([]p2p.Message, error) {
	if err := g.health.Err(); err != nil {
		return nil, err
	}
	if p := r.persistent; p != nil {
		if err := p.checkOpen(); err != nil || r.isPrepared() { // Prepare has validated its messages
			return p.messages, err
		}
	}
	if r.kind != batchRequest {
		return g.appendMessage(buf, r)
	}

	if err := r.checkBatch(); err != nil {
		return nil, err
	}
	for i := range r.batch {
		var err error
		buf, err = g.appendMessage(buf, &r.batch[i])
		if err != nil {
			return nil, err
		}
	}
	return buf, checkBatchBuffers(buf)
}

// checkBatchBuffers returns an error if a receive buffer overlaps another buffer. The messages of a batch run
// concurrently, so only those that read a buffer may share it.
func checkBatchBuffers(batch []p2p.Message) error {
	order := make([]int, 0, inlineMessages)
	for i := range batch {
		if batch[i].Data.Len() > 0 {
			order = append(order, i)
		}
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Compare(batch[a].Data.Address(), batch[b].Data.Address()) })

	// If a buffer overlaps any that starts before it, it overlaps the one of those that ends last.
	end := func(i int) uintptr { return batch[i].Data.Address() + uintptr(batch[i].Data.Len()) }
	last, lastReceive := -1, -1
	for _, i := range order {
		isSend := batch[i].Kind == p2p.Send
		other := last
		if isSend {
			other = lastReceive
		}
		if other >= 0 && mem.Overlap(batch[i].Data, batch[other].Data) {
			return errs.Invalidf("batch: the buffers of requests %d and %d overlap, and one is a receive buffer", min(i, other), max(i, other))
		}

		if last < 0 || end(i) > end(last) {
			last = i
		}
		if !isSend { // it overlaps no earlier buffer, so it ends after all of them
			lastReceive = i
		}
	}
	return nil
}

// appendMessage validates r and appends it to the earlier messages of its batch.
func (g *Group) appendMessage(batch []p2p.Message, r *Request) ([]p2p.Message, error) {
	m := r.message()
	elemSize := r.Type.Size()
	switch {
	case r.err != nil:
		return nil, r.err
	case !r.isP2P():
		return nil, errs.Invalidf("batch: request %d is %s, want a send or a receive", len(batch), r.name())
	case elemSize == 0 || m.Data.Len()%elemSize != 0:
		return nil, errs.Invalidf("%s: buffer has %d bytes, want a whole number of %v elements", r.name(), m.Data.Len(), r.Type)
	}
	if err := g.checkAddress(m.Kind, m.Peer, m.Tag); err != nil {
		return nil, err
	}
	if err := heap.CheckLive(m.Data); err != nil {
		return nil, err
	}
	if err := r.checkEvents(m.Data.Device()); err != nil {
		return nil, err
	}
	return append(batch, m), nil
}
