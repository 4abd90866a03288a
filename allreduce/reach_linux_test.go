package allreduce_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// gpuDirectDriver emulates GPUDirect RDMA for fake GPUs.
type gpuDirectDriver struct{ transport.Driver }

func (d gpuDirectDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return &gpuDirectTransport{tr}, err
}

type gpuDirectTransport struct{ transport.Transport }

func (t *gpuDirectTransport) Caps() transport.Caps {
	c := t.Transport.Caps()
	c.Kinds = append(c.Kinds, mem.OnDevice)
	return c
}

// Register registers the host memory that backs a fake GPU's buffer.
func (t *gpuDirectTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	d, ok := m.Device().(*reducetest.Device)
	if !ok {
		return t.Transport.Register(m)
	}
	if d.NoExport {
		return nil, fmt.Errorf("%w: %v cannot export memory", transport.ErrNotSupported, d)
	}
	inner, err := t.Transport.Register(mem.Bytes(d.Host(m)))
	return &gpuDirectRegion{inner, m}, err
}

type gpuDirectRegion struct {
	transport.MemoryRegion
	m mem.Memory
}

func (r *gpuDirectRegion) Memory() mem.Memory { return r.m }

func (t *gpuDirectTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return gpuDirectListener{l}, err
}

func (t *gpuDirectTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	c, err := t.Transport.Dial(ctx, addr, peer)
	return gpuDirectConn{c}, err
}

type gpuDirectListener struct{ transport.Listener }

func (l gpuDirectListener) Accept(ctx context.Context) (transport.Conn, error) {
	c, err := l.Listener.Accept(ctx)
	return gpuDirectConn{c}, err
}

type gpuDirectConn struct{ transport.Conn }

func (c gpuDirectConn) PostSend(r transport.Request) error { return c.Conn.PostSend(unwrapRegion(r)) }
func (c gpuDirectConn) PostRecv(r transport.Request) error { return c.Conn.PostRecv(unwrapRegion(r)) }

func unwrapRegion(r transport.Request) transport.Request {
	if region, ok := r.Region.(*gpuDirectRegion); ok {
		r.Region = region.MemoryRegion
	}
	return r
}

// TestGPUPaths checks that every GPU path gives the same bits and reduces in the expected place,
// even if the NIC can access only some GPUs. GPUDirect RDMA must not copy through the host.
func TestGPUPaths(t *testing.T) {
	leak.Check(t)
	rnd := testenv.Rand(t)
	for _, ranks := range []int{2, 3} {
		for _, path := range []string{"direct", "staged", "tcp"} {
			for _, variant := range append(sample(rnd, 1, "private", "host", "split"), "none") {
				for _, algorithm := range []string{"auto", "ring", "halving-doubling"} {
					if (ranks == 2) != (algorithm == "auto") || path == "tcp" && variant != "none" {
						continue // slow and redundant
					}
					if testing.Short() && variant != "none" && algorithm == "halving-doubling" {
						continue
					}
					t.Run(fmt.Sprintf("P=%d/%s/odd=%s/%s", ranks, path, variant, algorithm), func(t *testing.T) {
						c := gpuConfig(path)
						c.Tuning.SubChunk, c.Tuning.Algorithm = 8<<10, "allreduce:"+algorithm
						if algorithm == "ring" {
							c.Tuning.Algorithm = ringWherePossible
						}
						devices := newDevices(t, ranks)
						devices[0].NoExport = variant == "private"
						requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
							return compareAll(ctx, g, devices[g.Rank()], hostBuffers(variant, g.Rank()))
						}))
						for rank, d := range devices {
							if variant == "host" && rank == 0 || variant == "split" {
								continue
							}
							onDevice := path == "staged" || path == "direct" && (variant != "private" || rank > 0)
							if n := d.Reductions.Load(); (n > 0) != onDevice {
								t.Errorf("rank %d: %d reductions ran on the device; want any: %v", rank, n, onDevice)
							}
							if n := d.HostTransferBytes.Load(); (n == 0) != (path == "direct" && onDevice) {
								t.Errorf("rank %d: %d bytes were copied between host and device", rank, n)
							}
						}
					})
				}
			}
		}
	}
}

// compareAll compares four collectives, in place and out of place, on registered and unregistered
// buffers.
func compareAll(ctx context.Context, g *allreduce.Group, d *reducetest.Device, host [2]bool) error {
	n := 100_003
	if testing.Short() {
		n /= 4
	}
	for _, collective := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather, schedule.Broadcast} {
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

// TestDeviceSegments checks that ranks release their peers' buffers after a message that slightly
// exceeds one segment.
func TestDeviceSegments(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	devices := newDevices(t, 2)
	requireNoErrors(t, runGroup(t, 2, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		return deviceCase{collective: schedule.AllReduce, n: (64<<20 + 4096) / 4, inPlace: true}.compare(ctx, g, devices[g.Rank()])
	}))
}

// TestDeviceHosts checks that a hierarchical AllReduce reduces on the GPUs of every host whose
// ranks can access each other's buffers.
func TestDeviceHosts(t *testing.T) {
	leak.Check(t)
	sizes := []int{1000, 400_000, 5_000_000} // the last one spans two segments
	if testing.Short() {
		sizes = sizes[:2]
	}
	for _, hosts := range sample(testenv.Rand(t), 1, []int{2, 2}, []int{3, 1}) {
		for _, path := range []string{"direct", "tcp", "hosted"} {
			for _, variant := range []string{"none", "private", "host"} {
				if testing.Short() && variant != "none" && hosts[1] == 1 {
					continue
				}
				t.Run(fmt.Sprintf("%v/%s/odd=%s", hosts, path, variant), func(t *testing.T) {
					c := inRankOrder(gpuConfig(path))
					devices := newDevices(t, 4)
					devices[0].NoExport = variant == "private"
					requireNoErrors(t, runOnHosts(t, hosts, c, func(ctx context.Context, g *allreduce.Group) error {
						a, err := g.Explain(sumRequest(mem.Of(make([]float32, 1<<20))))
						if err != nil || a.Algorithm != "hierarchical-ordered" {
							return fmt.Errorf("algorithm %q: %w", a.Algorithm, err)
						}
						for _, n := range sizes {
							for _, inPlace := range []bool{true, false} {
								if n > 1<<20 && (variant != "none" || inPlace) {
									continue
								}
								x := deviceCase{collective: schedule.AllReduce, n: n, inPlace: inPlace, registered: inPlace}
								x.host = hostBuffers(variant, g.Rank())
								if err := x.compare(ctx, g, devices[g.Rank()]); err != nil {
									return fmt.Errorf("%+v: %w", x, err)
								}
							}
						}
						return nil
					}))
					for rank, d := range devices {
						onDevice := path != "hosted" && (variant == "none" || rank >= hosts[0]) && (hosts[1] > 1 || rank < hosts[0] || path == "direct")
						if n := d.Reductions.Load(); (n > 0) != onDevice {
							t.Errorf("rank %d: %d reductions ran on the device; want any: %v", rank, n, onDevice)
						}
					}
				})
			}
		}
	}
}
