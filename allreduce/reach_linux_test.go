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

// gpuDirectDriver is a driver whose transports read and write the memory of devices, as RDMA may.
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

// Register has the transport below work on what the device's memory is to the device.
func (t *gpuDirectTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	d, ok := m.Device().(*reducetest.Device)
	if !ok {
		return t.Transport.Register(m)
	}
	if d.NoExport {
		return nil, fmt.Errorf("%w: %v keeps its memory to itself", transport.ErrNotSupported, d)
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

// TestGPUPaths: messages of devices are added where they should be, by every way, and the
// bits are the same; also where the transport reaches some ranks' devices only. Where it
// reaches them, nothing passes through the host.
func TestGPUPaths(t *testing.T) {
	leak.Check(t)
	for _, ranks := range []int{2, 3} {
		for _, path := range []string{"direct", "staged", "tcp"} {
			for _, variant := range []string{"none", "private", "host", "split"} {
				for _, algorithm := range []string{"auto", "ring", "halving-doubling"} {
					if (ranks == 2) != (algorithm == "auto") || path == "tcp" && variant != "none" {
						continue // the others take long, and add little
					}
					if testing.Short() && variant != "none" && algorithm == "halving-doubling" {
						continue
					}
					t.Run(fmt.Sprintf("P=%d/%s/odd=%s/%s", ranks, path, variant, algorithm), func(t *testing.T) {
						c := gpuConfig(path)
						c.Tuning.SubChunk, c.Tuning.Algorithm = 8<<10, algorithm
						if algorithm != "auto" {
							c.ReductionOrder = allreduce.AlgorithmOrder
						}
						devices := newDevices(t, ranks)
						devices[0].NoExport = variant == "private"
						requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
							return compareAll(ctx, g, devices[g.Rank()], [2]bool{variant == "host" && g.Rank() == 0, variant == "split" || variant == "host" && g.Rank() == 0})
						}))
						for rank, d := range devices {
							if variant == "host" && rank == 0 || variant == "split" {
								continue
							}
							onDevice := path == "staged" || path == "direct" && (variant != "private" || rank > 0)
							if n := d.Reductions.Load(); (n > 0) != onDevice {
								t.Errorf("rank %d: %d sums on the device, which is to add: %v", rank, n, onDevice)
							}
							if n := d.HostTransferBytes.Load(); (n == 0) != (path == "direct" && onDevice) {
								t.Errorf("rank %d: %d bytes went from or to the host", rank, n)
							}
						}
					})
				}
			}
		}
	}
}

// compareAll compares every collective, in place and not, on registered buffers and others.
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

// TestDeviceSegments: a message that is passed on in parts leaves nobody with another's buffer,
// however short the rest is.
func TestDeviceSegments(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	devices := newDevices(t, 2)
	requireNoErrors(t, runGroup(t, 2, gpuConfig("inproc"), func(ctx context.Context, g *allreduce.Group) error {
		return deviceCase{collective: schedule.AllReduce, n: (64<<20 + 4096) / 4, inPlace: true}.compare(ctx, g, devices[g.Rank()])
	}))
}

// TestDeviceHosts: with several ranks on each of several hosts, buffers stay on the devices:
// each adds its share of its host's buffers, and only that goes through the network.
func TestDeviceHosts(t *testing.T) {
	leak.Check(t)
	sizes := []int{1000, 400_000, 5_000_000} // the last is more than one segment
	if testing.Short() {
		sizes = sizes[:2]
	}
	for _, hosts := range [][]int{{2, 2}, {3, 1}} {
		for _, path := range []string{"direct", "tcp", "hosted"} {
			for _, variant := range []string{"none", "private", "host"} {
				if testing.Short() && variant != "none" && hosts[1] == 1 {
					continue
				}
				t.Run(fmt.Sprintf("%v/%s/odd=%s", hosts, path, variant), func(t *testing.T) {
					c := gpuConfig(path)
					devices := newDevices(t, 4)
					devices[0].NoExport = variant == "private"
					requireNoErrors(t, runOnHosts(t, hosts, c, func(ctx context.Context, g *allreduce.Group) error {
						if a, err := g.Explain(allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Float32, Op: reduce.Sum, Src: mem.Of(make([]float32, 1<<20)), Dst: mem.Of(make([]float32, 1<<20))}); err != nil || a.Algorithm != "hierarchical-ordered" {
							return fmt.Errorf("algorithm %q: %w", a.Algorithm, err)
						}
						for _, n := range sizes {
							for _, inPlace := range []bool{true, false} {
								if n > 1<<20 && (variant != "none" || inPlace) {
									continue
								}
								x := deviceCase{collective: schedule.AllReduce, n: n, inPlace: inPlace, registered: inPlace}
								if variant == "host" && g.Rank() == 0 {
									x.host = [2]bool{true, true}
								}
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
							t.Errorf("rank %d: %d sums on the device; the buffers stay there: %v", rank, n, onDevice)
						}
					}
				})
			}
		}
	}
}
