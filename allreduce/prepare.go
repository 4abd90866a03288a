package allreduce

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// likeness is what a collective's preparation depends on: not where its buffers
// are, nor how many there were before.
type likeness struct {
	collective      schedule.Collective
	typ             reduce.Type
	op              reduce.Op
	root            int
	dst, src        int // bytes
	blocks, inbound []int
	caller          string
}

func likenessOf(r *Request) likeness {
	return likeness{r.Collective, r.Type, r.Op, r.Root, r.Dst.Len(), r.Src.Len(), slices.Clone(r.Counts), slices.Clone(r.RecvCounts), r.caller}
}

// is says that r has this likeness. It copies nothing: the processor waits for what was just written in smaller parts.
func (l *likeness) is(r *Request) bool {
	return l.dst == r.Dst.Len() && l.src == r.Src.Len() && l.collective == r.Collective && l.typ == r.Type && l.op == r.Op && l.root == r.Root && l.caller == r.caller &&
		(l.blocks == nil) == (r.Counts == nil) && slices.Equal(l.blocks, r.Counts) && slices.Equal(l.inbound, r.RecvCounts)
}

// prepared is all about a collective that others like it have in common.
type prepared struct {
	like        likeness
	valid       bool
	calls       bool // an operator of the user's
	job         pipeline.Job
	fingerprint *wire.Fingerprint // without its number; nobody changes it
}

// preparations remembers collectives by their likeness: a training step makes the
// same few calls again and again. Each is in one of 16 rows, by its hash.
type preparations struct {
	rows [16][4]prepared
	next uint // where a new one goes in its row
}

// of finds what was prepared for collectives like r, or makes room for it.
func (ps *preparations) of(r *Request) (p *prepared, known bool) {
	h := (uint64(r.Dst.Len())<<16 + uint64(r.Src.Len())<<8 + uint64(r.Root)<<6 + uint64(r.Collective)<<3 + uint64(r.Type)) * 0x9e3779b97f4a7c15
	row := &ps.rows[h>>60]
	for i := range row {
		if row[i].valid && row[i].like.is(r) {
			return &row[i], true
		}
	}
	ps.next++
	return &row[ps.next%uint(len(row))], false
}

// recent is the last short collective on the host's memory, whose job still has its buffers: the same call again needs neither checks nor a
// search for them. It holds no pointer to the caller's memory.
type recent struct {
	dst, src uintptr
	prepared *prepared // nil: none
}

// same says that r is that call.
func (last *recent) same(r *Request) bool {
	p := last.prepared
	return p != nil && r.Dst.Device() == nil && r.Src.Device() == nil && last.dst == r.Dst.Address() && last.src == r.Src.Address() && p.like.is(r) && r.WaitEvent == nil && r.DoneEvent == nil
}

// prepare checks r and makes the job for it, without buffers. The result is valid
// until the next collective.
func (g *Group) prepare(r *Request) (*prepared, error) {
	if on := r.Dst.Device(); on != r.Src.Device() || r.WaitEvent != nil || r.DoneEvent != nil {
		g.dropIgnored(r)
		if err := checkDevice(r, r.Dst.Device(), r.Src.Device()); err != nil {
			return nil, err
		}
	}
	p, known := g.preparations.of(r)
	if !known {
		if err := g.prepareAnew(p, r); err != nil {
			return nil, err
		}
	} else if err := g.checkOverlap(&p.job.Layout, r); err != nil {
		return nil, err
	}
	return p, nil
}

// dropIgnored forgets a buffer that takes no part on this rank.
func (g *Group) dropIgnored(r *Request) {
	l := schedule.Layout{Collective: r.Collective, Root: r.Root}
	if !l.HasSource(g.cfg.Rank) {
		r.Src = mem.Memory{}
	}
	if !l.HasResult(g.cfg.Rank) {
		r.Dst = mem.Memory{}
	}
}

// digestOf condenses the lengths of blocks, by FNV-1a in steps of a number. It is never 0.
func digestOf(counts []int) uint64 {
	h := uint64(14695981039346656037)
	for _, n := range counts {
		h = (h ^ uint64(n)) * 1099511628211
		h ^= h >> 32
	}
	return h | 1
}

// checkDevice refuses buffers on two devices, and events that the device does not know. on and
// other are nil for the host's.
func checkDevice(r *Request, on, other mem.Device) error {
	switch {
	case on == nil:
		on = other
	case other != nil && other != on:
		return fmt.Errorf("%w: one buffer is on %v and the other on %v; use buffers of one device", ErrInvalid, on, other)
	}
	if r.WaitEvent == nil && r.DoneEvent == nil {
		return nil
	}
	d, ok := on.(reduce.Device)
	if !ok {
		return fmt.Errorf("%w: Request.After and Then are for memory of a device", ErrInvalid)
	}
	for _, e := range []reduce.Event{r.WaitEvent, r.DoneEvent} {
		if e == nil {
			continue
		}
		if _, err := d.QueryEvent(e); errors.Is(err, errors.ErrUnsupported) {
			return fmt.Errorf("%w: %w", ErrInvalid, err)
		}
	}
	return nil
}

func (g *Group) prepareAnew(p *prepared, r *Request) error {
	l, err := g.layoutOf(r)
	if err != nil {
		return err
	}
	k, err := g.pick(g.questionOf(r, &l))
	if err != nil {
		return err
	}
	*p = prepared{like: likenessOf(r)}
	l.Chunks = k.programs.push.Schedule.Chunks
	p.job = pipeline.Job{Program: k.programs.push, Pull: k.programs.pull, Layout: l, Check: g.checkStamp}
	f := &wire.Fingerprint{Count: uint64(l.Count), Plan: p.job.Program.Hash, Root: uint32(l.Root), Collective: uint8(r.Collective), Type: uint8(r.Type)}
	switch {
	case r.Counts == nil:
	case r.Collective.HasPairBlocks(): // the counts are compared pair by pair
		f.CountsHash = 1
	default:
		f.CountsHash = uint32(digestOf(r.Counts))
	}
	f.Op = wire.OpName(r.caller)
	if r.Collective.Reduces() {
		f.Op, f.Ordered = wire.OpName(r.Op.String()), !r.Op.Commutative()
		p.calls = !slices.Contains(reduce.Ops(), r.Op.Base())
		if p.job.Reducer, err = r.Op.Reducer(r.Type); err != nil {
			return fmt.Errorf("%w: %w", ErrInvalid, err)
		}
		if p.job.Wire, err = wireOf(r, &p.job); err != nil {
			return err
		}
	}
	p.job.Prepare(pipeline.MaxEagerSize)
	f.Put(p.job.Fingerprint[:])
	p.fingerprint, p.valid = f, true
	return nil
}

// wireOf says in which type the elements of r travel, if it is another than theirs: contributions travel as they are, but sums that
// others add to keep what they have until the end, and so does what is multiplied by a factor.
func wireOf(r *Request, j *pipeline.Job) (*job.Wire, error) {
	to := r.Op.Accumulator(r.Type)
	factor, scaled := r.Op.Factor()
	if !scaled {
		factor = 1
		if to == r.Type || !j.Program.Schedule.SendsPartialResults() {
			return nil, nil
		}
	}
	fold, err := r.Op.Unscaled().Narrow().Reducer(to)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return &job.Wire{From: r.Type, To: to, Prescale: factor, Job: &pipeline.Job{Program: j.Program, Pull: j.Pull, Reducer: fold}}, nil
}
