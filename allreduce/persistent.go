package allreduce

import (
	"context"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/mem"
)

// A Persistent is a request that is prepared once and run many times on the same buffers, like a
// persistent collective in MPI 4. It is safe for concurrent use.
type Persistent struct {
	g       *Group
	request Request        // its persistent field points back to this Persistent
	lease   *buffers.Lease // keeps the buffers allocated and registered; nil for a barrier
	closed  atomic.Bool
	runs    atomic.Int32         // the incomplete ones, except for a blocking collective on an idle group
	spare   atomic.Pointer[Work] // of the latest started run; see newWork

	messages []p2p.Message // of a point-to-point request
	bound    boundCall     // of a collective; after Prepare, guarded by g.mu
}

// Prepare validates and plans r and registers its buffers, so that running it does none of that.
// Prepare is local: the other ranks may run the same operation without preparing it. The buffers
// must stay valid until the Persistent or the group is closed; their contents may change between
// runs.
func (g *Group) Prepare(r Request) (*Persistent, error) {
	if err := g.validateRequest(&r); err != nil {
		return nil, err
	}
	p := &Persistent{g: g, request: r}
	p.request.persistent = p

	// A barrier needs neither step, because dispatch runs the group's own barrier in its place.
	var err error
	switch {
	case r.kind == collectiveRequest:
		err = p.prepareCollective(&r)
	case r.isP2P():
		err = p.prepareMessages(&r)
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}

// prepareCollective compiles r and registers its buffers.
func (p *Persistent) prepareCollective(r *Request) error {
	err := p.g.compile(&p.bound.compiled, r)
	if err != nil {
		return err
	}

	p.lease, err = p.g.buffers.LeaseCollective(r.hold(nil), r.Src, r.Dst)
	return err
}

// prepareMessages converts r to messages, and lets their buffers stay registered.
func (p *Persistent) prepareMessages(r *Request) error {
	messages, err := p.g.messagesOf(r, nil)
	if err != nil {
		return err
	}
	p.messages = messages

	bufs := make([]mem.Memory, len(messages))
	for i := range messages {
		bufs[i] = messages[i].Data
	}
	p.lease, err = p.g.buffers.LeaseMessages(r.hold(nil), bufs...)
	return err
}

// Run runs the request and waits for it, like [Group.Do].
func (p *Persistent) Run(ctx context.Context) error {
	return p.g.do(ctx, &p.request)
}

// Start queues the request and returns immediately, like [Group.Start]. To avoid allocating, p
// reuses a Work whose Wait has returned the result, so do not use that Work after running p again.
func (p *Persistent) Start(ctx context.Context) (*Work, error) {
	return p.g.start(ctx, &p.request)
}

func (p *Persistent) checkOpen() error {
	if p.closed.Load() {
		return errs.Invalidf("%s: persistent request is closed", p.request.name())
	}
	return nil
}

// Close releases the registrations of p, like [Registration.Close]. It returns [ErrInvalid] if p was
// started and has not completed. Closing p again has no effect.
func (p *Persistent) Close() error {
	if p.runs.Load() > 0 {
		return errs.Invalidf("close persistent %s: a started run has not completed; wait for it first", p.request.name())
	}

	// p.bound stays as it is, because a concurrent Run may be using it. Between runs it owns nothing.
	p.closed.Store(true)
	return p.g.buffers.Release(p.lease)
}
