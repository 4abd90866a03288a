package combination

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/reduce"
)

// maxBuffered is the length of the largest message that is sent without waiting for the receiver.
const maxBuffered = allreduce.MaxBufferedSend / elementSize

// messageOffset returns where in its sender's sequence the given message to a rank begins, so that no
// two messages are equal.
func messageOffset(to, number int) int { return (to<<4 | number) << 24 }

// peers returns the other ranks.
func (r *rank) peers() []int {
	var peers []int
	for peer := range r.g.Size() {
		if peer != r.g.Rank() {
			peers = append(peers, peer)
		}
	}
	return peers
}

// addSend adds the send c of n elements to the script.
func (s *script) addSend(c *call, n int) {
	if n <= maxBuffered && len(s.stages) == 0 {
		s.buffered = append(s.buffered, c)
	} else {
		s.add(c)
	}
}

// send adds a message to the script. number distinguishes it from the other messages to peer.
func (r *rank) send(peer, tag, number, n int) {
	src := r.input(messageOffset(peer, number), n)
	request := allreduce.SendRequest(src.values, peer)
	request.Tag = tag

	function := func(ctx context.Context) error { return allreduce.SendTagged(ctx, r.g, src.values, peer, tag) }
	if tag == 0 {
		function = func(ctx context.Context) error { return allreduce.Send(ctx, r.g, src.values, peer) }
	}
	r.script.addSend(newCall(request, nil, src, function), n)
}

// sentBy returns the contents of a message to this rank.
func (r *rank) sentBy(peer, number, n int) part {
	return copyOf(peer, messageOffset(r.g.Rank(), number), n)
}

// recv adds a receive of the first message from peer, which has tag 0 and n elements.
func (r *rank) recv(peer, n int) {
	dst := r.output(r.sentBy(peer, 0, n))
	r.script.add(newCall(allreduce.RecvRequest(dst.values, peer), dst, nil,
		func(ctx context.Context) error { return allreduce.Recv(ctx, r.g, dst.values, peer) }))
}

// recvInto adds a receive of a message that fits into dst, and returns where its status will be.
func (r *rank) recvInto(dst *buffer, source, tag int) *allreduce.Status {
	status := new(allreduce.Status)
	c := newCall(allreduce.RecvUpToRequest(dst.values, source, tag), dst, nil, func(ctx context.Context) (err error) {
		*status, err = allreduce.RecvUpTo(ctx, r.g, dst.values, source, tag)
		return err
	})
	c.status = status
	r.script.add(c)
	return status
}

func checkStatus(got allreduce.Status, source, tag, count int) error {
	want := allreduce.Status{Source: source, Tag: tag, Count: count, Type: reduce.Float32}
	if got != want {
		return fmt.Errorf("status is %+v, want %+v", got, want)
	}
	return nil
}

// sendFromRoot sends a message from the root to each other rank.
func sendFromRoot(r *rank) {
	if !r.is(r.root) {
		r.recv(r.root.in(r.g), r.elements)
		return
	}
	for _, peer := range r.peers() {
		r.send(peer, 0, 0, r.elements)
	}
}

// stream sends enough messages to grow a credit window, and to share requests over RDMA.
func stream(r *rank) {
	for range 4 {
		sendFromRoot(r)
	}
}

// batch exchanges messages between all ranks, and between each rank and itself.
func batch(r *rank) {
	self := r.g.Rank()
	var requests []allreduce.Request
	for peer := range r.g.Size() {
		src := r.input(messageOffset(peer, 0), r.count(2*self+peer))
		dst := r.output(r.sentBy(peer, 0, r.count(2*peer+self)))
		send := newCall(allreduce.SendRequest(src.values, peer), nil, src, nil)
		recv := newCall(allreduce.RecvRequest(dst.values, peer), dst, nil, nil)
		requests = append(requests, *send.request, *recv.request)
	}
	r.script.add(newCall(allreduce.Batch(requests...), nil, nil, nil))
}

// tagsOutOfOrder sends three messages from the root to each other rank, which receives the last one first.
func tagsOutOfOrder(r *rank) {
	tags := []int{1, 1, 2}
	lengths := []int{r.elements, r.elements / 2, r.elements}
	if !r.mode.started { // a blocking send can be overtaken only if it is buffered
		lengths[0] = min(lengths[0], maxBuffered)
		lengths[1] = min(lengths[1], maxBuffered/2)
	}

	if r.is(r.root) {
		for number, tag := range tags {
			for _, peer := range r.peers() {
				r.send(peer, tag, number, lengths[number])
			}
		}
		return
	}

	root := r.root.in(r.g)
	statuses := make([]*allreduce.Status, len(tags))
	for _, receive := range []struct{ number, tag int }{{2, 2}, {0, allreduce.AnyTag}, {1, 1}} {
		dst := r.newBuffer(r.elements)
		r.expect(dst, r.sentBy(root, receive.number, lengths[receive.number]))
		statuses[receive.number] = r.recvInto(dst, root, receive.tag)
	}
	r.script.then(func(context.Context) error {
		var errs []error
		for number, status := range statuses {
			errs = append(errs, checkStatus(*status, root, tags[number], lengths[number]))
		}
		return errors.Join(errs...)
	})
}

// A receiver adds calls that receive a message from any source into dst, which is longer than the message.
// It returns where the status will be.
type receiver func(r *rank, dst *buffer) *allreduce.Status

// fromAnySource returns an operation in which the root, like that of a worker pool, receives from each other
// rank a message whose length and tag it does not know.
func fromAnySource(receive receiver) func(*rank) {
	return func(r *rank) {
		if !r.is(r.root) {
			r.send(r.root.in(r.g), tagOf(r.g.Rank()), 0, r.count(r.g.Rank()))
			r.recv(r.root.in(r.g), 0)
			return
		}

		statuses := map[*buffer]*allreduce.Status{}
		for range r.peers() {
			dst := r.newBuffer(r.elements + 1)
			r.expect(dst) // the contents depend on the status
			statuses[dst] = receive(r, dst)
		}
		r.script.then(func(context.Context) error { return r.expectOneFromEach(statuses) })

		// Without this reply, a fast rank's message of the next round could arrive before a slow one's.
		for _, peer := range r.peers() {
			r.send(peer, 0, 0, 0)
		}
	}
}

// tagOf returns the tag of a rank's messages in fromAnySource.
func tagOf(rank int) int { return 10 + rank }

// expectOneFromEach checks the statuses of fromAnySource, and derives the expected contents from them.
func (r *rank) expectOneFromEach(statuses map[*buffer]*allreduce.Status) error {
	var sources []int
	for dst, status := range statuses {
		source := status.Source
		if !slices.Contains(r.peers(), source) || slices.Contains(sources, source) {
			return fmt.Errorf("got a message from rank %d, want one from each of %v", source, r.peers())
		}
		sources = append(sources, source)

		if err := checkStatus(*status, source, tagOf(source), r.count(source)); err != nil {
			return err
		}
		dst.want = []part{r.sentBy(source, 0, status.Count)}
	}
	return nil
}

func recvUpTo(r *rank, dst *buffer) *allreduce.Status {
	return r.recvInto(dst, allreduce.AnySource, allreduce.AnyTag)
}

func recvNew(r *rank, dst *buffer) *allreduce.Status {
	status := new(allreduce.Status)
	r.script.then(func(ctx context.Context) error {
		x, got, err := allreduce.RecvNew[float32](ctx, r.g, len(dst.values), allreduce.AnySource, allreduce.AnyTag)
		if err != nil {
			return err
		}
		if len(x) != got.Count {
			return fmt.Errorf("got %d elements with status %+v", len(x), got)
		}
		*status = got
		copy(dst.values, x)
		return nil
	})
	return status
}

func probeAndRecv(r *rank, dst *buffer) *allreduce.Status {
	return r.recvProbed(dst, func(ctx context.Context) (allreduce.Status, error) {
		return r.g.Probe(ctx, allreduce.AnySource, allreduce.AnyTag)
	})
}

func pollAndRecv(r *rank, dst *buffer) *allreduce.Status {
	return r.recvProbed(dst, func(ctx context.Context) (allreduce.Status, error) {
		for {
			status, found, err := r.g.TryProbe(allreduce.AnySource, allreduce.AnyTag)
			if found || err != nil {
				return status, err
			}
			if !sleep.For(ctx, time.Millisecond) {
				return status, ctx.Err()
			}
		}
	})
}

// recvProbed is a receiver that asks for exactly the message that probe describes. The request differs
// between rounds, so it cannot be part of the script.
func (r *rank) recvProbed(dst *buffer, probe func(context.Context) (allreduce.Status, error)) *allreduce.Status {
	status := new(allreduce.Status)
	r.script.then(func(ctx context.Context) (err error) {
		*status, err = probe(ctx)
		if err != nil {
			return err
		}
		if status.Count > len(dst.values) {
			return fmt.Errorf("probe returned %+v, want at most %d elements", *status, len(dst.values))
		}

		request := allreduce.RecvRequest[float32](nil, status.Source)
		request.Dst = dst.memory.Slice(0, status.Count*elementSize)
		request.Tag = status.Tag
		return r.runStage(ctx, []*call{{request: &request}}, func() {})
	})
	return status
}
