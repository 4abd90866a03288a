package allreduce

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Collective identifies a collective operation in a [Request].
type Collective = schedule.Collective

// The collectives. Request.Counts selects the variable-count forms.
const (
	CollectiveAllReduce     = schedule.AllReduce
	CollectiveReduce        = schedule.Reduce
	CollectiveReduceScatter = schedule.ReduceScatter
	CollectiveScan          = schedule.Scan
	CollectiveAllGather     = schedule.AllGather
	CollectiveGather        = schedule.Gather
	CollectiveScatter       = schedule.Scatter
	CollectiveAllToAll      = schedule.AllToAll
	CollectiveBroadcast     = schedule.Broadcast
)

// A Request describes an operation without running it. Create one with a constructor such as
// [AllReduceRequest], [BarrierRequest] or [SendRequest], and pass it to [Group.Do], [Group.Start] or
// [Group.Prepare], which validate it. A Request may be copied and reused.
//
// The fields are for memory that is not a Go slice, such as GPU memory. Either write a literal, or
// call a constructor with nil slices and set the buffers afterward:
//
//	r := allreduce.SendRequest[float32](nil, peer)
//	r.Src = gpuMemory
type Request struct {
	Collective Collective
	Type       reduce.Type
	// Op is the reduction operator. Collectives that only move data ignore it.
	Op reduce.Op
	// Dst and Src have the shapes that the corresponding function, such as [AllGather], describes.
	Dst, Src mem.Memory
	// Root is the root rank. Collectives without a root ignore it.
	Root int
	// Counts holds the number of elements in each rank's block, or is nil if all blocks have the
	// same length. For AllToAllV it holds the send counts, and RecvCounts the receive counts.
	Counts, RecvCounts []int
	// WaitEvent, if not nil, delays a collective on GPU memory until the event completes. Record
	// it after the kernels that write the buffers.
	WaitEvent reduce.Event
	// DoneEvent, if not nil, is recorded by a collective on GPU memory and completes when Dst is
	// ready. The collective may then return while the GPU is still working, so do not use either
	// buffer until the event completes. A GPU failure in that interval is reported by the next
	// collective on the device. Nothing is recorded for empty buffers.
	DoneEvent reduce.Event

	kind       requestKind
	peer       int         // of a send or receive
	batch      []Request   // sends and receives
	persistent *Persistent // non-nil if the request was prepared
	caller     string      // see planner.Call
	err        error       // found by the constructor
}

type requestKind uint8

const (
	collectiveRequest requestKind = iota
	barrierRequest
	sendRequest
	recvRequest
	batchRequest
)

// name returns the name of the operation for error messages.
func (r *Request) name() string {
	if r.kind == collectiveRequest {
		return r.Collective.String()
	}
	return [...]string{barrierRequest: "barrier", sendRequest: "send", recvRequest: "recv", batchRequest: "batch"}[r.kind]
}

// setCall stores the arguments of a collective in c.
func (r *Request) setCall(c *planner.Call) {
	c.Collective, c.Type, c.Op, c.Root, c.Caller = r.Collective, r.Type, r.Op, r.Root, r.caller
	c.DstLen, c.SrcLen, c.Counts, c.RecvCounts = r.Dst.Len(), r.Src.Len(), r.Counts, r.RecvCounts
}

// matches reports whether setCall would produce c, without the cost of building a Call.
func (r *Request) matches(c *planner.Call) bool {
	return c.DstLen == r.Dst.Len() && c.SrcLen == r.Src.Len() && c.Collective == r.Collective &&
		c.Type == r.Type && c.Op == r.Op && c.Root == r.Root && c.Caller == r.caller &&
		planner.SameCounts(c.Counts, r.Counts) && planner.SameCounts(c.RecvCounts, r.RecvCounts)
}

// flatten returns the members of a batch, or else r itself.
func (r *Request) flatten() []Request {
	if r.kind == batchRequest {
		return r.batch
	}
	return []Request{*r}
}

// message returns the buffer of a send or a receive.
func (r *Request) message() mem.Memory {
	if r.kind == sendRequest {
		return r.Src
	}
	return r.Dst
}

// usesDevice reports whether r has a GPU buffer or event.
func (r *Request) usesDevice() bool {
	return r.Dst.Device() != nil || r.Src.Device() != nil || r.WaitEvent != nil || r.DoneEvent != nil
}

// hold prevents the buffers of r from being freed, and returns list extended by them.
func (r *Request) hold(list *buffers.Hold) *buffers.Hold {
	for i := range r.batch {
		list = r.batch[i].hold(list)
	}
	name := r.name()
	if _, inPlace := mem.Contains(r.Dst, r.Src); !inPlace {
		list = heap.Hold(list, r.Src, name)
	}
	return heap.Hold(list, r.Dst, name)
}

// checkBuffers validates the buffers and events of a collective with layout l. It returns the
// buffers that this rank uses; one that it ignores is empty.
func (r *Request) checkBuffers(l *schedule.Layout) (dst, src mem.Memory, err error) {
	if l.HasResult(l.Rank) {
		dst = r.Dst
	}
	if l.HasSource(l.Rank) {
		src = r.Src
	}
	device := dst.Device()
	if other := src.Device(); device == nil {
		device = other
	} else if other != nil && other != device {
		return dst, src, errs.Invalidf("%s: Dst is on %v and Src is on %v; use buffers of one device", r.name(), device, other)
	}
	for _, event := range [...]reduce.Event{r.WaitEvent, r.DoneEvent} {
		if event == nil {
			continue
		}
		d, ok := device.(reduce.Device)
		if !ok {
			return dst, src, errs.Invalidf("%s: WaitEvent and DoneEvent require a buffer in GPU memory", r.name())
		}
		if _, err := d.QueryEvent(event); errors.Is(err, errors.ErrUnsupported) {
			return dst, src, errs.Invalidf("%s: %w", r.name(), err)
		}
	}
	return dst, src, planner.CheckOverlap(l, dst, src)
}

// validateRequest validates a request that will run later. It also copies the counts and clears a
// buffer that this rank ignores. It does not need g.mu.
func (g *Group) validateRequest(r *Request) error {
	if err := cmp.Or(g.health.Err(), r.err); err != nil || r.kind == barrierRequest {
		return err
	}
	if r.kind != collectiveRequest {
		_, err := g.messagesOf(r, nil)
		return err
	}
	r.Counts, r.RecvCounts = slices.Clone(r.Counts), slices.Clone(r.RecvCounts)
	var call planner.Call
	r.setCall(&call)
	layout, err := g.planner.Layout(&call)
	if err == nil {
		r.Dst, r.Src, err = r.checkBuffers(&layout)
	}
	return err
}

// Choice describes the algorithm selected for a collective; see [Group.Explain].
type Choice struct {
	// Algorithm is the name of the algorithm, such as "ring", as Tuning.Algorithm accepts it.
	Algorithm string
	// CostNS is the time that the [Profile] predicts for the collective, in nanoseconds.
	CostNS int64
	// Reason explains the selection to a person. Its wording may change.
	Reason string
	// Others lists the remaining algorithms in a fixed order.
	Others []Candidate
}

// Candidate describes an algorithm that was considered for a [Choice].
type Candidate struct {
	// Algorithm is the name of the algorithm.
	Algorithm string
	// CostNS is the predicted time in nanoseconds, or 0 if the algorithm is excluded. With more than 64
	// ranks, it is only a lower bound for algorithms that are clearly slower than another.
	CostNS int64
	// Excluded explains why the algorithm cannot be used for this collective, or is "" if it can.
	Excluded string
}

// newChoice returns a copy of c that shares no memory with the planner's cache.
func newChoice(c tuner.Choice) Choice {
	others := make([]Candidate, len(c.Others))
	for i, candidate := range c.Others {
		others[i] = Candidate(candidate)
	}
	return Choice{Algorithm: c.Algorithm, CostNS: c.CostNS, Reason: c.Reason, Others: others}
}

// Explain returns the algorithm that g uses for the collective r, its estimated time and the
// alternatives. The result is the same on all ranks. Explain does not communicate, but it waits for
// a running operation.
func (g *Group) Explain(r Request) (Choice, error) {
	if err := g.lock(); err != nil {
		return Choice{}, err
	}
	defer g.mu.Unlock()
	if err := g.validateRequest(&r); err != nil {
		return Choice{}, err
	}
	if r.kind == barrierRequest {
		r = barrierAllReduce()
	} else if r.kind != collectiveRequest {
		return Choice{}, errs.Invalidf("explain: %s is not a collective", r.name())
	}
	var call planner.Call
	r.setCall(&call)
	compiled, err := g.planner.Compile(&call)
	if err != nil {
		return Choice{}, err
	}
	return newChoice(compiled.Choice), nil
}

// A Persistent is a request that is prepared once and run many times on the same buffers, like a
// persistent collective in MPI 4. It is safe for concurrent use.
type Persistent struct {
	g       *Group
	request Request
	closed  atomic.Bool
	work    *Work // of the latest queued run; guarded by queue.mu

	// For point-to-point requests.
	messages  []p2p.Message
	releases  []func() error       // from p2p.Engine.Retain
	transfers atomic.Int32         // number of incomplete runs
	started   atomic.Pointer[Work] // the latest

	// Guarded by g.mu.
	bound         boundCall
	hold          *buffers.Hold
	registrations []*buffers.Registration
}

// Prepare validates and plans r and registers its buffers, so that running it does none of that.
// Prepare is local: the other ranks may run the same operation without preparing it. The buffers
// must stay valid until the Persistent or the group is closed; their contents may change between
// runs. Prepare waits for a running operation.
func (g *Group) Prepare(r Request) (*Persistent, error) {
	if err := g.lock(); err != nil {
		return nil, err
	}
	defer g.mu.Unlock()
	return g.prepare(r)
}

func (g *Group) prepare(r Request) (_ *Persistent, err error) {
	if err := g.validateRequest(&r); err != nil {
		return nil, err
	}
	p := &Persistent{g: g, request: r}
	p.request.persistent = p
	if r.kind == collectiveRequest {
		var call planner.Call
		r.setCall(&call)
		if p.bound.compiled, err = g.planner.Compile(&call); err != nil {
			return nil, err
		}
	}
	if r.isP2P() {
		if p.messages, err = g.messagesOf(&r, nil); err != nil {
			return nil, err
		}
		for _, m := range p.messages {
			p.releases = append(p.releases, g.p2p.Retain(m.Data))
		}
	} else {
		p.registrations = append(p.registrations, g.buffers.RegisterIfNeeded(r.Src), g.buffers.RegisterIfNeeded(r.Dst))
	}
	p.hold = r.hold(nil)
	g.persistent[p] = true
	return p, nil
}

// Run runs the request and waits for it, like [Group.Do].
func (p *Persistent) Run(ctx context.Context) error { return p.g.do(ctx, &p.request) }

// Start queues the request and returns immediately, like [Group.Start]. To avoid allocating, p
// reuses a Work whose Wait has returned the result, so do not use that Work after running p again.
func (p *Persistent) Start(ctx context.Context) (*Work, error) {
	if p.request.isP2P() {
		return p.g.startP2P(ctx, &p.request)
	}
	if err := cmp.Or(p.g.health.Err(), p.checkOpen()); err != nil {
		return nil, err
	}
	return p.g.enqueue(ctx, &p.request), nil
}

func (p *Persistent) checkOpen() error {
	if p.closed.Load() {
		return errs.Invalidf("%s: persistent request is closed", p.request.name())
	}
	return nil
}

// Close releases the registrations of p. It returns [ErrInvalid] if p was started and has not
// completed, and otherwise waits for a running collective. Closing p again has no effect.
func (p *Persistent) Close() error {
	if p.transfers.Load() > 0 || p.g.queue.contains(p) {
		return errs.Invalidf("close persistent %s: a started run has not completed; wait for it first", p.request.name())
	}
	if err := p.g.lock(); err != nil {
		return err
	}
	defer p.g.mu.Unlock()
	return p.release()
}

func (p *Persistent) release() (err error) {
	if p.closed.Swap(true) {
		return nil
	}
	delete(p.g.persistent, p)
	p.bound.binding.Release()
	heap.Release(p.hold)
	for _, release := range p.releases {
		err = errors.Join(err, release())
	}
	for _, r := range p.registrations {
		err = errors.Join(err, p.g.buffers.Deregister(r))
	}
	return err
}
