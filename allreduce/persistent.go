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
	g     *Group
	state atomic.Pointer[prepared] // Close replaces it, because a concurrent run may be reading it
}

// prepared is the state of a Persistent.
type prepared struct {
	request Request       // its persistent field points back to this value
	pins    *buffers.Pins // keeps the buffers allocated and registered; nil for a barrier
	closed  atomic.Bool
	runs    atomic.Int32         // number of incomplete runs; a blocking collective that bypasses the queue is not counted
	spare   atomic.Pointer[Work] // of the latest started run; see takeSpare

	messages []p2p.Message // of a point-to-point request

	// bound belongs to a collective. After Prepare, it is guarded like a call in flight. It is allocated separately, because
	// the runner keeps pointers into it, which must not keep the buffers of request reachable.
	bound *boundCall
}

func newPrepared(r Request) *prepared {
	p := &prepared{request: r}
	p.request.persistent = p
	return p
}

// Prepare validates and plans r and registers its buffers, so that running it does none of that. Prepare is
// local: the other ranks may run the same operation without preparing it. The buffers must stay valid until the
// Persistent or the group is closed; their contents may change between runs.
//
// Prepare copies r.Counts and r.RecvCounts, so changing those slices later has no effect on the Persistent. To
// run with other counts, prepare another request.
func (g *Group) Prepare(r Request) (*Persistent, error) {
	if err := g.validateRequest(&r); err != nil {
		return nil, g.noteMismatch(err)
	}
	state := newPrepared(r)

	// A barrier needs neither step, because dispatch runs the group's own barrier in its place.
	var err error
	switch {
	case r.kind == collectiveRequest:
		err = state.prepareCollective(g, &r)
	case r.isP2P():
		err = state.prepareMessages(g, &r)
	}
	if err != nil {
		return nil, err
	}

	p := &Persistent{g: g}
	p.state.Store(state)
	return p, nil
}

// prepareCollective compiles r and registers its buffers.
func (p *prepared) prepareCollective(g *Group, r *Request) error {
	p.bound = &boundCall{repeats: true}
	err := g.compile(&p.bound.compiled, r)
	if err != nil {
		return err
	}

	p.pins, err = g.buffers.PinCollective(r.hold(nil), r.Src, r.Dst)
	return err
}

// prepareMessages converts r to messages, and lets their buffers stay registered.
func (p *prepared) prepareMessages(g *Group, r *Request) error {
	messages, err := g.messagesOf(r, nil)
	if err != nil {
		return err
	}
	p.messages = messages

	bufs := make([]mem.Memory, len(messages))
	for i := range messages {
		bufs[i] = messages[i].Data
	}
	p.pins, err = g.buffers.PinMessages(r.hold(nil), bufs...)
	return err
}

func (p *prepared) checkOpen() error {
	if p.closed.Load() {
		return errs.Invalidf("%s: persistent request is closed", p.request.name())
	}
	return nil
}

// Run runs the request and waits for it, like [Group.Do].
func (p *Persistent) Run(ctx context.Context) error {
	return p.g.do(ctx, &p.state.Load().request)
}

// Start begins the request and returns immediately, like [Group.Start]. To avoid allocating, Start may return
// the same Work as for the previous run, once Wait has returned that run's result. Do not use the Work of a
// finished run after running p again.
//
// Unlike MPI, Start does not require that the previous run has completed. The runs take effect in order, like separate requests.
func (p *Persistent) Start(ctx context.Context) (*Work, error) {
	return p.g.start(ctx, &p.state.Load().request)
}

// Close releases the registrations of p, like [Registration.Close], and its references to the buffers. It
// returns [ErrInvalid] if p was started and has not completed. Closing p again has no effect.
func (p *Persistent) Close() error {
	state := p.state.Load()
	r := &state.request
	if state.runs.Load() > 0 {
		return errs.Invalidf("close persistent %s: a started run has not completed; wait for it first", r.name())
	}
	state.closed.Store(true)

	// Later runs need only the name of the request, for their error.
	empty := newPrepared(Request{kind: r.kind, Collective: r.Collective})
	empty.closed.Store(true)
	p.state.Store(empty)
	return p.g.buffers.Release(state.pins)
}
