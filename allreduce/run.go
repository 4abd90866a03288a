package allreduce

import (
	"context"
	"errors"
	"runtime/debug"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// run executes one collective. The caller has the turn.
func (g *Group) run(ctx context.Context, r *Request, barrier bool) error {
	if err := g.err(); err != nil {
		return err
	}
	switch {
	case r.transfers != nil:
		return g.transfer(ctx, r.transfers)
	case r.repeated != nil:
		return g.again(ctx, r.repeated)
	case barrier:
		return g.meet(ctx)
	case g.recent.same(r):
		g.loose[0].M, g.loose[1].M = r.Src, r.Dst
		err := g.launch(ctx, r, g.recent.prepared)
		g.loose = [2]staging.Unregistered{}
		return err
	}
	g.forget() // its place may be taken
	p, err := g.prepare(r)
	if err != nil {
		return err
	}
	last := recent{r.Dst.Address(), r.Src.Address(), p} // attach forgets what is ignored
	temporary, err := g.attach(r, &p.job, &g.loose)
	if err != nil {
		return err
	}
	defer g.detach(p, temporary)
	if temporary == (attached{}) && p.job.Eager != nil && !p.job.OnDevice {
		g.recent = last
	}
	return g.launch(ctx, r, p)
}

// launch runs a prepared collective, whose job has its buffers.
func (g *Group) launch(ctx context.Context, r *Request, p *prepared) (err error) {
	if err := ctx.Err(); err != nil {
		return g.fail(err)
	}
	if g.currentCall.Load() != p.fingerprint {
		g.currentCall.Store(p.fingerprint)
	}
	j := &p.job
	seq := g.progress.begin(p.fingerprint.Collective)
	wire.SetSeq(j.Fingerprint[:], seq)
	j.Seq = uint32(seq)
	if p.calls {
		err = g.operate(ctx, r, j)
	} else {
		err = g.execute(ctx, r, j)
	}
	if err != nil {
		err = g.fail(g.attributeFault(r, err))
	}
	g.progress.end()
	return err
}

// operate executes a job that calls an operator of the user's.
func (g *Group) operate(ctx context.Context, r *Request, j *pipeline.Job) error {
	g.operatorGoroutine.Store(goroutineID())
	defer g.operatorGoroutine.Store(0)
	return g.execute(ctx, r, j)
}

// execute runs the job. Memory of the caller's that cannot be read or written, which would end the
// process, is an error.
func (g *Group) execute(ctx context.Context, r *Request, j *pipeline.Job) (err error) {
	before := debug.SetPanicOnFault(true)
	if bytes := j.Layout.Count * j.Layout.Elem; j.Program.Mixed() {
		err = g.runInSegments(ctx, j, segment)
	} else if bytes > longSegment && (j.Program.UsesSharedMemory() || j.Wire != nil) && !r.Collective.HasBlocks() {
		err = g.runInSegments(ctx, j, longSegment)
	} else {
		err = g.runner.Load().Run(ctx, j)
	}
	debug.SetPanicOnFault(before)
	return err
}

// segment is the longest message in bytes that goes through a plan within and
// between hosts at a time. It bounds the shared memory that stands in for private
// buffers there.
const segment = 16 << 20

// longSegment is the same within a host, where only buffers on devices need a place of theirs on the host, if they cannot stay where they
// are; and between hosts, where a device's elements travel in another type.
const longSegment = 64 << 20

// runInSegments runs j piece by piece. All ranks cut alike, whatever their
// buffers. Each element's sum is the same in any piece, since these plans add all
// elements in the same order, or, in rings, chunk by chunk of the piece.
func (g *Group) runInSegments(ctx context.Context, j *pipeline.Job, segment int) error {
	whole, total, elem := *j, j.Layout.Count, j.Layout.Elem
	each := segment / elem
	if n := (total + each - 1) / each; n > 0 { // alike, so that none is too short for the way of the others
		each = (total + n - 1) / n
	}
	defer func() { *j = whole }()
	for first := 0; first == 0 || first < total; first += each {
		if count := min(each, total-first); count != j.Layout.Count {
			j.Layout.Count = count
			j.Prepare(pipeline.MaxEagerSize)
		}
		if j.DoneEvent, j.Continues = nil, first+each < total; !j.Continues {
			j.DoneEvent = whole.DoneEvent
		}
		j.Source.Off, j.Result.Off = whole.Source.Off+first*elem, whole.Result.Off+first*elem
		if err := g.runner.Load().Run(ctx, j); err != nil {
			return err
		}
	}
	return nil
}

// forget ends what is remembered of the last call.
func (g *Group) forget() {
	if p := g.recent.prepared; p != nil {
		p.job.ClearBuffers()
		g.recent.prepared = nil
	}
}

// attached are the regions that live for one operation.
type attached [2]transport.MemoryRegion

func (a *attached) close() error { return closeAll(a[:]) }

func closeAll(regions []transport.MemoryRegion) error {
	var errs []error
	for _, r := range regions {
		if r == nil {
			continue
		}
		if err := r.Close(); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// detach forgets the caller's memory: the job stays, for others like it.
func (g *Group) detach(p *prepared, temporary attached) {
	g.loose = [2]staging.Unregistered{}
	if p != g.recent.prepared {
		temporary.close()
		p.job.ClearBuffers()
	}
}

// attach gives the job its buffers, registering what the caller did not. loose is for what stays unregistered.
func (g *Group) attach(r *Request, j *pipeline.Job, loose *[2]staging.Unregistered) (a attached, err error) {
	if !j.Uniform {
		g.dropIgnored(r)
	}
	j.OnDevice, j.WaitEvent, j.DoneEvent = onDevice(r.Src) || onDevice(r.Dst), r.WaitEvent, r.DoneEvent
	private := g.keepsPrivate(j) || j.OnDevice
	g.meetRegulars(r)
	a[0], err = g.attachTo(&j.Source, r.Src, &loose[0], private)
	switch {
	case err != nil:
	case r.isOneBuffer():
		j.Result = j.Source
	default:
		a[1], err = g.attachTo(&j.Result, r.Dst, &loose[1], private)
	}
	if err != nil {
		a.close()
		return attached{}, err
	}
	return a, nil
}

// meetRegulars counts r's buffers, if they are such as ranks copy from each other.
func (g *Group) meetRegulars(r *Request) {
	if g.local == nil || !g.local.MayUseCMA(r.Collective.Reduces()) {
		return
	}
	g.regulars.meet(r.Dst)
	if r.Src.Address() != r.Dst.Address() {
		g.regulars.meet(r.Src)
	}
}

// attachTo makes b the buffer m. It returns the region if that lives for one operation.
func (g *Group) attachTo(b *job.Buffer, m mem.Memory, loose *staging.Unregistered, private bool) (transport.MemoryRegion, error) {
	region, off, temporary, err := g.regionOf(m, loose, private)
	if err != nil {
		return nil, err
	}
	b.Region, b.Off, b.Shared = region, off, g.sharedOf(region)
	if temporary {
		return region, nil
	}
	return nil, nil
}

// onDevice says that m has bytes that the host cannot address.
func onDevice(m mem.Memory) bool { return m.Kind() == mem.OnDevice && m.Len() > 0 }

// sharedOf is the region that other ranks of the host can address in place of
// region, or nil.
func (g *Group) sharedOf(region transport.MemoryRegion) transport.MemoryRegion {
	if g.local == nil || region == nil {
		return nil
	}
	if g.sharedTr == nil { // messages go over the same transport
		if _, loose := region.(*staging.Unregistered); loose {
			return nil
		}
		return region
	}
	for _, s := range g.slabs {
		if s.region == region {
			return s.shared
		}
	}
	return nil
}
