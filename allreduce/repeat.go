package allreduce

import (
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Persistent is a collective that runs again and again on the same buffers, see [Group.Prepare].
type Persistent struct {
	g         *Group
	request   Request // which names this in repeated
	prepared  prepared
	loose     [2]staging.Unregistered
	temporary attached
	closed    bool
}

// Prepare checks r once and registers its buffers, for a collective that runs many times: of a few bytes it then takes about a quarter
// less time. It tells other ranks nothing, and they need not prepare theirs. Until Close the buffers must not be given back.
func (g *Group) Prepare(r Request) (*Persistent, error) {
	if err := g.lock(); err != nil {
		return nil, err
	}
	defer g.mu.Unlock()
	if err := g.err(); err != nil {
		return nil, err
	}
	r.Counts, r.RecvCounts = slices.Clone(r.Counts), slices.Clone(r.RecvCounts)
	p, err := g.prepare(&r)
	if err != nil {
		return nil, err
	}
	return g.repeat(r, p)
}

// repeat gives what was prepared for r buffers that it keeps. The caller has the turn.
func (g *Group) repeat(r Request, p *prepared) (o *Persistent, err error) {
	o = &Persistent{g: g, request: r, prepared: *p}
	o.request.repeated = o
	j := &o.prepared.job
	if o.temporary, err = g.attach(&o.request, j, &o.loose); err != nil {
		return nil, err
	}
	if g.pins && !g.keepsPrivate(j) {
		o.temporary[0] = g.pin(&j.Source, o.request.Src)
		if o.request.isOneBuffer() {
			j.Result = j.Source
		} else {
			o.temporary[1] = g.pin(&j.Result, o.request.Dst)
		}
	}
	g.repeated = append(g.repeated, o)
	return o, nil
}

// pin registers b, which is m, if that is allowed and nobody has done it.
func (g *Group) pin(b *job.Buffer, m mem.Memory) transport.MemoryRegion {
	if !staging.IsUnregistered(b.Region) {
		return nil
	}
	region, err := g.register(m)
	if err != nil || staging.IsUnregistered(region) {
		return nil // its bytes pass through slots
	}
	b.Region, b.Off = region, 0
	return region
}

// meet runs a barrier: an AllReduce of one byte, with a name of its own.
func (g *Group) meet(ctx context.Context) error {
	if g.barrier == nil {
		m := g.word.Memory()
		r := Request{Collective: schedule.AllReduce, Type: reduce.Uint8, Op: reduce.Max, Dst: m, Src: m}
		var p prepared
		if err := g.prepareAnew(&p, &r); err != nil {
			return err
		}
		p.fingerprint.Collective = barrierCollective
		p.fingerprint.Put(p.job.Fingerprint[:])
		o, err := g.repeat(r, &p)
		if err != nil {
			return err
		}
		g.barrier = o
	}
	return g.again(ctx, g.barrier)
}

// Run is [Group.Do] with the request that was prepared.
func (o *Persistent) Run(ctx context.Context) error { return o.g.do(ctx, &o.request, false) }

// again runs o. The caller has the turn.
func (g *Group) again(ctx context.Context, o *Persistent) error {
	if o.closed {
		return fmt.Errorf("%w: the prepared %v was closed", ErrInvalid, o.request.Collective)
	}
	g.meetRegulars(&o.request)
	return g.launch(ctx, &o.request, &o.prepared)
}

// Close ends the use of the buffers, which stay the caller's. It waits for a running collective.
func (o *Persistent) Close() error {
	g := o.g
	if err := g.lock(); err != nil {
		return err
	}
	defer g.mu.Unlock()
	if o.closed {
		return nil
	}
	o.closed = true
	g.repeated = slices.DeleteFunc(g.repeated, func(other *Persistent) bool { return other == o })
	if g.closed { // with the group
		return nil
	}
	return o.temporary.close()
}

// repeats refuses to give m back while a collective is prepared on it. The caller has the turn.
func (g *Group) repeats(m mem.Memory) error {
	for _, o := range g.repeated {
		if o.request.uses(m) {
			return fmt.Errorf("%w: the memory is in use by a prepared %v; Close that first", ErrInvalid, o.request.Collective)
		}
	}
	return nil
}
