package allreduce_test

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
	"github.com/ringo-ccl/ringo/transport"
)

// gpuConfig returns the configuration for a key of drivers, or for TCP with a GPU path: "direct"
// (emulated GPUDirect RDMA), "staged" (HostStaging) or "host-reduce" (HostReduction).
func gpuConfig(name string) allreduce.Config {
	switch name {
	case "direct":
		return using(reducetest.GPUDirect(drivers()["tcp"]()))
	case "host-reduce":
		return allreduce.Config{Drivers: []transport.Driver{drivers()["tcp"]()}, Tuning: allreduce.Tuning{GPUPath: allreduce.HostReduction}}
	case "staged":
		return allreduce.Config{Drivers: []transport.Driver{drivers()["tcp"]()}, Tuning: allreduce.Tuning{GPUPath: allreduce.HostStaging}}
	}
	return using(drivers()[name]())
}

// hostBuffers reports whether a rank's src and dst are in host memory. The variants are:
//
//   - "none": all buffers are on GPUs.
//   - "private": the same, but the test disables exports from rank 0's GPU.
//   - "host": rank 0 uses host memory.
//   - "split": dst is in host memory on all ranks.
func hostBuffers(variant string, rank int) [2]bool {
	both := variant == "host" && rank == 0
	return [2]bool{both, both || variant == "split"}
}

// newDevices returns a fake GPU for each rank, and checks them for leaks when the test ends.
func newDevices(t *testing.T, ranks int) (list []*reducetest.Device) {
	for rank := range ranks {
		d := reducetest.NewDevice(fmt.Sprintf("test:%d", rank))
		t.Cleanup(func() {
			assert.NoError(t, d.Close())
		})
		list = append(list, d)
	}
	return list
}

// sumRequest returns an in-place float32 AllReduce of x.
func sumRequest(x mem.Memory) allreduce.Request {
	return allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Float32, Op: reduce.Sum, Src: x, Dst: x}
}

// A deviceCase is a collective on n elements, or on blocks of n elements.
type deviceCase struct {
	collective schedule.Collective
	typ        reduce.Type // the default is float32
	n          int
	inPlace    bool
	host       [2]bool // whether src and dst are in host memory
	registered bool
	event      bool // use a DoneEvent
}

// compare runs the collective on host memory and then on d, and compares the results.
func (x deviceCase) compare(ctx context.Context, g *allreduce.Group, d *reducetest.Device) (err error) {
	typ := cmp.Or(x.typ, reduce.Float32)
	w := matrixCase{collective: x.collective, typ: typ, root: g.Size() - 1, count: x.n}
	l := w.layout(g.Rank(), g.Size())
	source, result := l.SourceLen(g.Rank()), l.ResultLen(g.Rank())
	srcAt, dstAt := 0, 0
	switch {
	case x.collective.HasPairBlocks():
		dstAt = source
	case x.collective.HasBlocks():
		from, _ := l.Source(g.Rank(), g.Rank())
		to, _ := l.Result(g.Rank(), g.Rank())
		srcAt, dstAt = max(0, to-from), max(0, from-to)
	}
	want := mem.Bytes(make([]byte, max(srcAt+source, dstAt+result)))
	reduce.Convert(want.Bytes()[srcAt:][:source], typ, mem.Of(reducetest.Noise(g.Rank(), source/typ.Size())).Bytes(), reduce.Float32, 1)
	input := bytes.Clone(want.Bytes())
	request := allreduce.Request{
		Collective: x.collective, Type: typ, Op: reduce.Avg,
		Src: want.Slice(srcAt, source), Dst: want.Slice(dstAt, result), Root: g.Size() - 1,
	}
	if err := g.Do(ctx, request); err != nil {
		return err
	}
	alloc := func(host bool) (mem.Memory, error) {
		if host {
			return mem.Bytes(make([]byte, len(input))), nil
		}
		return d.Alloc(len(input))
	}
	src, err := alloc(x.host[0])
	if err != nil {
		return err
	}
	dst := src
	if !x.inPlace {
		if dst, err = alloc(x.host[1]); err != nil {
			return err
		}
	}
	defer func() { // Free fails if a peer still has the memory imported
		for i, m := range []mem.Memory{src, dst} {
			if m.Kind() == mem.OnDevice && (i == 0 || !x.inPlace) {
				err = errors.Join(err, d.Free(m))
			}
		}
	}()
	if x.registered {
		for _, m := range []mem.Memory{src, dst} {
			r, err := g.Register(m)
			if err != nil {
				return err
			}
			defer r.Close()
		}
	}
	copy(d.Host(src), input)
	request.Src, request.Dst = src.Slice(srcAt, source), dst.Slice(dstAt, result)
	complete := make(chan struct{})
	if x.event && result > 0 && dst.Kind() == mem.OnDevice {
		request.DoneEvent = complete
	} else {
		close(complete)
	}
	if err := g.Do(ctx, request); err != nil {
		return err
	}
	<-complete
	if !bytes.Equal(d.Host(request.Dst), want.Bytes()[dstAt:][:result]) {
		return errors.New("GPU and host results differ")
	}
	if !x.inPlace && !bytes.Equal(d.Host(src), input) {
		return errors.New("src was modified")
	}
	return nil
}

var gpuCollectives = []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather, schedule.Broadcast}

// compareAll compares gpuCollectives, in place and out of place, on registered and unregistered
// buffers.
func compareAll(ctx context.Context, g *allreduce.Group, d *reducetest.Device, host [2]bool) error {
	n := 100_003
	if testing.Short() {
		n /= 4
	}
	for _, collective := range gpuCollectives {
		for _, inPlace := range []bool{false, true} {
			for _, registered := range []bool{false, true} {
				x := deviceCase{collective: collective, n: n, inPlace: inPlace, registered: registered, host: host}
				if err := x.compare(ctx, g, d); err != nil {
					return fmt.Errorf("%+v: %w", x, err)
				}
			}
		}
	}
	return nil
}
