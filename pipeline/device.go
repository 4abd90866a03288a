package pipeline

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// devices run jobs whose buffers are on one. A flow runs near the device, in slots there, whose messages leave from there if the transport
// reaches them and else pass through the host; or it runs on the host, where each part of a buffer is copied once. All give the same result,
// and peers cannot tell.
type devices struct {
	r      *Runner
	sites  map[siteKey]*site // nil where there cannot be one
	copies map[reduce.Device]*copies
	last   *staging.Queue // which has the last steps of a job
	told   bool           // a job has returned an error
	unseen error          // of the last steps, when there was no job left to report it
}

// siteKey names the site of a device.
type siteKey struct {
	device reduce.Device
	route  Route
}

// copies are a device's queues: of copies from and to its buffers, and of work that stays on devices, which no stage counts.
type copies struct{ out, in, stay *staging.Queue }

func (c *copies) stop() error { return errors.Join(c.out.Stop(), c.in.Stop(), c.stay.Stop()) }

// DeviceOf is the device on which j's buffers are, which are on no other, and what is added there goes to.
func (d *devices) DeviceOf(j *Job) (reduce.Device, *staging.Queue, error) {
	var on mem.Device
	for _, b := range []transport.MemoryRegion{j.Source.Region, j.Result.Region} {
		if b != nil && b.Memory().Device() != nil {
			on = b.Memory().Device()
		}
	}
	dev, err := deviceOf(on)
	if err != nil {
		return nil, nil, err
	}
	c, err := d.copiesOf(dev)
	if err != nil {
		return nil, nil, err
	}
	return dev, c.stay, nil
}

// deviceOf is what a device of memory can do.
func deviceOf(on mem.Device) (reduce.Device, error) {
	dev, ok := on.(reduce.Device)
	if !ok {
		return nil, fmt.Errorf("%w: %v cannot copy its memory", transport.ErrNotSupported, on)
	}
	return dev, nil
}

func (d *devices) copiesOf(dev reduce.Device) (c *copies, err error) {
	if c = d.copies[dev]; c != nil {
		return c, nil
	}
	c = &copies{}
	if c.out, err = staging.NewQueue(dev, d.r.meter, trace.Copying, false); err != nil {
		return nil, err
	}
	if c.in, err = staging.NewQueue(dev, d.r.meter, trace.Copying, true); err != nil {
		return nil, errors.Join(err, c.stop())
	}
	if c.stay, err = staging.NewQueue(dev, nil, trace.Copying, false); err != nil {
		return nil, errors.Join(err, c.stop())
	}
	d.copies[dev] = c
	return c, nil
}

// run runs a job whose buffers are on a device when they may be used.
func (d *devices) run(ctx context.Context, j *Job) error {
	if err := d.awaitEvent(ctx, j); err != nil {
		return err
	}
	if s := j.Short; s != nil && (d.r.eager != nil && d.r.eager.takes(j) || j.Program.Direct() && !j.Program.Mixed() && j.Published <= intranode.BesideRoom) {
		return d.runOnHost(ctx, j)
	}
	return d.r.run(ctx, j)
}

// awaitEvent waits until j's buffers may be used.
func (d *devices) awaitEvent(ctx context.Context, j *Job) error {
	if j.After == nil {
		return nil
	}
	d.r.stop.Await(j.Rank()) // for work of its program's
	defer d.r.stop.Await(-1)
	dev, _, err := d.DeviceOf(j)
	for start, passed := time.Now(), false; err == nil && !passed; {
		if passed, err = dev.QueryEvent(j.After); err == nil && !passed {
			err = d.r.stop.Err(ctx)
		}
		if time.Since(start) > transport.LookFor {
			time.Sleep(transport.LookFor / 10)
		} else {
			runtime.Gosched()
		}
	}
	return err
}

// runOnHost runs a job on a copy of its buffers in host memory. One that is there already runs as it is.
func (d *devices) runOnHost(ctx context.Context, j *Job) error {
	if !j.OnDevice {
		return d.r.run(ctx, j)
	}
	dev, _, err := d.DeviceOf(j)
	if err != nil {
		return err
	}
	c, err := d.copiesOf(dev)
	if err != nil {
		return err
	}
	k, err := d.r.standIn.For(j, dev)
	if err == nil {
		err = staging.CopyIn(c.out, j, k)
	}
	if err == nil {
		err = c.out.Settle(ctx, &d.r.stop)
	}
	if err == nil {
		err = d.r.run(ctx, k)
	}
	if err == nil {
		d.last = c.in
		err = staging.CopyOut(c.in, j, k)
	}
	return d.end(ctx, j, err)
}

// end waits for the last steps of a job, if somebody has to. A meter waits, to see their end.
func (d *devices) end(ctx context.Context, j *Job, err error) error {
	if err != nil || j.Then != nil && d.r.meter == nil && !d.r.node.OnDevices() { // else others read the result next
		d.told = err != nil
		return err
	}
	return d.settle(ctx)
}

// settle waits for what the last job has left to a device.
func (d *devices) settle(ctx context.Context) error {
	if d.last == nil {
		return nil
	}
	err := d.last.Settle(ctx, &d.r.stop)
	if err == nil {
		d.last = nil
	}
	d.told = err != nil
	return err
}

// record has the event come to pass that j's caller waits for.
func (d *devices) record(j *Job) error {
	_, q, err := d.DeviceOf(j)
	if d.last != nil {
		q = d.last
	}
	if err != nil {
		return err
	}
	return q.Record(j.Then)
}

// runFlowAtSite runs a flow near its job's device or, where that cannot be, on the host.
func (d *devices) runFlowAtSite(ctx context.Context, j *Job, p *program.Program, f *program.Flow) error {
	dev, _, err := d.DeviceOf(j)
	if err != nil {
		return err
	}
	if j.Source.IsOn() && j.Result.IsOn() && adds(j) {
		if s := d.near(dev); s != nil {
			err := d.r.loop.runAt(ctx, j, p, f, s)
			if errors.Is(err, errNoRoom) {
				d.passesHost(s, err)
			} else {
				if err == nil { // others are to see what the network has written to the caller's buffers
					d.last = s.work
					err = s.work.Flush(staging.None)
				}
				return d.end(ctx, j, err)
			}
		}
	}
	switch {
	case d.r.node.OnDevices(): // which was prepared
		return fmt.Errorf("pipeline: %v cannot run the program on its memory", dev)
	case j.Wire != nil: // which the host's processor converts
		return d.runOnHost(ctx, j)
	}
	s, err := d.hosted(dev)
	if err != nil {
		return err
	}
	d.last = s.in
	return d.end(ctx, j, d.r.loop.runAt(ctx, j, p, f, s))
}

// adds says that devices can do what j does to elements.
func adds(j *Job) bool {
	if j.Wire != nil && j.Wire.To == reduce.Int128 {
		return false
	}
	return j.Fold == nil || slices.Contains(reduce.Ops(), j.Fold.Op().Base())
}

// passesHost says once that messages do, because of err.
func (d *devices) passesHost(s *site, err error) {
	if !s.told {
		s.told = true
		d.r.cfg.Log.Info("messages from and to a device pass through the host", "device", s.near, "because", err)
	}
}

// near is the site of flows on a device, made at first; nil where they run on the host.
func (d *devices) near(dev reduce.Device) (s *site) {
	if d.r.cfg.Route == Direct && d.r.tr.Caps().Takes(mem.OnDevice) {
		s = d.nearBy(siteKey{dev, Direct})
	}
	if s == nil && (d.r.cfg.Route == Staged || d.r.cfg.Route == Direct && d.r.node.OnDevices()) {
		s = d.nearBy(siteKey{dev, Staged})
	}
	return s
}

func (d *devices) nearBy(k siteKey) *site {
	s, tried := d.sites[k]
	if tried {
		return s
	}
	reached := k.route == Direct
	s = &site{near: k.device, bounces: map[*channel]*staging.Slots{}, room: d.r.host.room}
	s.slots.From = staging.FromDevice(d.r.tr, k.device, reached)
	if s.newBounce = s.slots.From; !reached {
		s.newBounce = staging.Locked(staging.FromPool(d.r.tr, d.r.pool), k.device)
	}
	err := s.openQueues(k.device, d.r.meter)
	if err == nil && reached { // which the transport may still refuse
		err = s.slots.Cut(d.r.cfg.SubChunk, 1)
	}
	if err != nil {
		d.passesHost(s, err)
		_ = s.close() // it is of no more use
		s = nil
	}
	d.sites[k] = s
	return s
}

// hosted is the site of flows on the host whose buffers are on a device.
func (d *devices) hosted(dev reduce.Device) (*site, error) {
	k := siteKey{dev, Hosted}
	if s := d.sites[k]; s != nil {
		return s, nil
	}
	c, err := d.copiesOf(dev)
	if err != nil {
		return nil, err
	}
	s := newSite(d.r.tr, d.r.pool, d.r.meter)
	s.hosted, s.room, s.out, s.in, s.bounces = true, maxStaged, c.out, c.in, d.r.host.bounces
	s.slots.From = staging.Locked(staging.FromHeap(d.r.tr), dev)
	s.queues = []*staging.Queue{s.work, s.in, s.out}
	d.sites[k] = s
	return s, nil
}

// Prepare makes all that j's messages need to run on the device's memory.
func (d *devices) Prepare(j *Job, dev reduce.Device) error {
	if !adds(j) {
		return errors.ErrUnsupported
	}
	p := j.Program
	if j.Pull != nil {
		p = j.Pull
	}
	for i := range p.Parts {
		f := p.Parts[i].Flow
		if f == nil {
			continue
		}
		s := d.near(dev)
		if s == nil && d.r.cfg.Route == Direct {
			s = d.nearBy(siteKey{dev, Staged})
		}
		if s == nil {
			return errors.ErrUnsupported
		}
		if err := d.r.loop.prepare(j, p, f, s); err != nil {
			return err
		}
	}
	return nil
}

// drain ends what is posted, and keeps an error that nobody has seen.
func (d *devices) drain() {
	for d.last != nil && d.last.Busy() && d.unseen == nil && !d.told {
		_, d.unseen = d.last.Look(nil)
		runtime.Gosched()
	}
	for _, s := range d.sites {
		if s != nil {
			_ = s.stop() // the transport has closed, and reported why
		}
	}
	for _, c := range d.copies {
		_ = c.stop()
	}
}

func (d *devices) close() error {
	errs := []error{d.unseen}
	for _, s := range d.sites {
		if s != nil {
			errs = append(errs, s.close())
		}
	}
	for _, c := range d.copies {
		errs = append(errs, c.stop())
	}
	return errors.Join(errs...)
}
