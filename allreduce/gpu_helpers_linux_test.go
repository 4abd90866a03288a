package allreduce_test

// The GPU tests run on reducetest.Device, a fake GPU. Its events are channels, which complete when they
// are closed, and its method Host gives a test access to its memory.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// gpuConfig returns the configuration for a key of drivers, or for TCP with a GPU path: "direct"
// (emulated GPUDirect RDMA), "staged" (HostStaging) or "host-reduce" (HostReduction).
func gpuConfig(name string) allreduce.Config {
	c := using(tcpDriver())
	switch name {
	case "direct":
		c = using(reducetest.GPUDirect(tcpDriver()))
	case "host-reduce":
		c.Tuning.GPUPath = allreduce.HostReduction
	case "staged":
		c.Tuning.GPUPath = allreduce.HostStaging
	default:
		c = using(driverNamed(name))
	}
	return c
}

// An oddity is the way in which a test departs from having all buffers on fully accessible GPUs.
type oddity string

const (
	noOddity     oddity = "none"
	privateRank0 oddity = "private" // neither the NIC nor other GPUs can access rank 0's GPU
	hostRank0    oddity = "host"    // rank 0 uses host memory
	hostDst      oddity = "split"   // dst is in host memory on all ranks
)

// newDevices returns a fake GPU for each rank.
func (odd oddity) newDevices(t *testing.T, ranks int) []*reducetest.Device {
	devices := newDevices(t, ranks)
	devices[0].NoExport = odd == privateRank0
	return devices
}

func (odd oddity) hostBuffers(rank int) hostBuffers {
	switch {
	case odd == hostRank0 && rank == 0:
		return hostBuffers{src: true, dst: true}
	case odd == hostDst:
		return hostBuffers{dst: true}
	}
	return hostBuffers{}
}

// hostBuffers says which of a rank's buffers are in host memory. In place, src applies to both.
type hostBuffers struct{ src, dst bool }

// newDevices returns a fake GPU for each rank, and checks them for leaks when the test ends.
func newDevices(t *testing.T, ranks int) []*reducetest.Device {
	devices := make([]*reducetest.Device, ranks)
	for rank := range devices {
		d := reducetest.NewDevice(fmt.Sprintf("test:%d", rank))
		t.Cleanup(func() { assert.NoError(t, d.Close()) })
		devices[rank] = d
	}
	return devices
}

// upload writes values to m, which belongs to d.
func upload(d *reducetest.Device, m mem.Memory, values []float32) {
	copy(d.Host(m), mem.Of(values).Bytes())
}

// allocWith returns new memory on d that contains values.
func allocWith(d *reducetest.Device, values []float32) (mem.Memory, error) {
	m, err := d.Alloc(4 * len(values))
	if err != nil {
		return mem.Memory{}, err
	}
	upload(d, m, values)
	return m, nil
}

// holds reports whether m, which belongs to d, has exactly the bits of values.
func holds(d *reducetest.Device, m mem.Memory, values []float32) bool {
	return bytes.Equal(d.Host(m), mem.Of(values).Bytes())
}

// assertReducedOnDevice checks whether any reduction has run on d.
func assertReducedOnDevice(t *testing.T, d *reducetest.Device, want bool) {
	t.Helper()
	if want {
		assert.Positive(t, d.Reductions.Load(), "reductions on %v", d)
	} else {
		assert.Zero(t, d.Reductions.Load(), "reductions on %v", d)
	}
}

// sumRequest returns an in-place float32 AllReduce of x.
func sumRequest(x mem.Memory) allreduce.Request {
	return allreduce.Request{Collective: allreduce.CollectiveAllReduce, Type: reduce.Float32, Op: reduce.Sum, Src: x, Dst: x}
}

// A deviceCase is a collective on n elements, or on blocks of n elements. The ranks must agree on the
// first three fields.
type deviceCase struct {
	collective schedule.Collective
	typ        reduce.Type // the default is float32
	op         *reduce.Op  // the default is Avg
	n          int

	inPlace    bool
	host       hostBuffers
	registered bool
	event      bool // use a DoneEvent
}

// A hostRun is a deviceCase that has run in host memory, where src and dst shared one buffer.
type hostRun struct {
	request              allreduce.Request
	srcOffset, dstOffset int    // in the buffer
	before               []byte // the contents of the buffer before the run
}

// compare runs the collective on host memory and then on d, and compares the results.
func (x deviceCase) compare(ctx context.Context, g *allreduce.Group, d *reducetest.Device) (err error) {
	reference, err := x.runOnHost(ctx, g)
	if err != nil {
		return err
	}

	// Each buffer is laid out like the one of the reference.
	onHost := []bool{x.host.src, x.host.dst}
	if x.inPlace {
		onHost = onHost[:1]
	}
	var buffers []mem.Memory
	for _, host := range onHost {
		if host {
			buffers = append(buffers, mem.Bytes(make([]byte, len(reference.before))))
			continue
		}

		m, allocErr := d.Alloc(len(reference.before))
		if allocErr != nil {
			return allocErr
		}
		defer func() { err = errors.Join(err, d.Free(m)) }() // fails if a peer still has m imported
		buffers = append(buffers, m)
	}
	src, dst := buffers[0], buffers[len(buffers)-1] // the same buffer if in place

	if x.registered {
		for _, m := range []mem.Memory{src, dst} {
			r, err := g.Register(m)
			if err != nil {
				return err
			}
			defer r.Close() // runs before Free, and makes the peers drop their imports
		}
	}
	return x.repeatOnDevice(ctx, g, d, reference, dst, src)
}

func (x deviceCase) runOnHost(ctx context.Context, g *allreduce.Group) (*hostRun, error) {
	typ := cmp.Or(x.typ, reduce.Float32)
	m := matrixCase{collective: x.collective, typ: typ, op: reduce.Avg, root: g.Size() - 1, count: x.n}
	if x.op != nil {
		m.op = *x.op
	}
	l := m.layout(g.Rank(), g.Size())
	srcLen := l.SourceLen(g.Rank())
	dstLen := l.ResultLen(g.Rank())

	run := &hostRun{}
	if x.collective.HasPairBlocks() { // has no in-place form
		run.dstOffset = srcLen
	} else {
		run.srcOffset, run.dstOffset = inPlaceOffsets(&l)
	}
	buffer := make([]byte, max(run.srcOffset+srcLen, run.dstOffset+dstLen))
	src := buffer[run.srcOffset:][:srcLen]
	dst := buffer[run.dstOffset:][:dstLen]

	noise := reducetest.Noise(g.Rank(), srcLen/typ.Size())
	reduce.Convert(src, typ, mem.Of(noise).Bytes(), reduce.Float32, 1)
	run.before = bytes.Clone(buffer)
	run.request = m.request(g.Rank(), dst, src)
	return run, g.Do(ctx, run.request)
}

// repeatOnDevice runs the request of the reference on other buffers, and checks them.
func (x deviceCase) repeatOnDevice(ctx context.Context, g *allreduce.Group, d *reducetest.Device,
	reference *hostRun, dst, src mem.Memory) error {
	copy(d.Host(src), reference.before)
	r := reference.request
	r.Src = src.Slice(reference.srcOffset, r.Src.Len())
	r.Dst = dst.Slice(reference.dstOffset, r.Dst.Len())

	// Nothing is recorded for an empty result or for one in host memory.
	useEvent := x.event && r.Dst.Len() > 0 && dst.Kind() == mem.OnDevice
	done := make(chan struct{})
	if useEvent {
		r.DoneEvent = done
	}
	if err := g.Do(ctx, r); err != nil {
		return err
	}
	if useEvent {
		<-done
	}

	if !bytes.Equal(d.Host(r.Dst), reference.request.Dst.Bytes()) {
		return errors.New("GPU and host results differ")
	}
	if !x.inPlace && !bytes.Equal(d.Host(src), reference.before) {
		return errors.New("src was modified")
	}
	return nil
}

// compareCases compares the cases in order, and describes the first that fails.
func compareCases(ctx context.Context, g *allreduce.Group, d *reducetest.Device, cases ...deviceCase) error {
	for _, x := range cases {
		if err := x.compare(ctx, g, d); err != nil {
			return fmt.Errorf("%+v: %w", x, err)
		}
	}
	return nil
}

var gpuCollectives = []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather, schedule.Broadcast}
