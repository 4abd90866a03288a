package reducetest

import (
	"context"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// GPUDirect adds an emulation of GPUDirect RDMA to d, for fake GPUs whose DMA-BUFs are ordinary files.
func GPUDirect(d transport.Driver) transport.Driver { return gpuDirectDriver{d} }

type gpuDirectDriver struct{ transport.Driver }

func (d gpuDirectDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return &gpuDirectTransport{tr}, err
}

type gpuDirectTransport struct{ transport.Transport }

func (t *gpuDirectTransport) Flush(ctx context.Context) error {
	return transport.Flush(ctx, t.Transport)
}

func (t *gpuDirectTransport) Caps() transport.Caps {
	c := t.Transport.Caps()
	c.Kinds = append(c.Kinds, mem.OnDevice)
	return c
}

// Register registers a mapping of the file that backs a fake GPU's buffer. The fake CUDA driver exports
// the file of a whole allocation, positioned at the start of the exported range, so the offset from
// ExportDMABuf counts from the file position.
func (t *gpuDirectTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	exporter, ok := m.Device().(extension.DMABufExporter)
	if !ok {
		return t.Transport.Register(m)
	}
	fd, off, err := exporter.ExportDMABuf(m)
	if err != nil {
		return nil, fmt.Errorf("%w: %v cannot export memory: %w", transport.ErrNotSupported, exporter, err)
	}
	defer unix.Close(fd)

	start, err := unix.Seek(fd, 0, io.SeekCurrent)
	if err != nil {
		return nil, err
	}
	mapping, err := unix.Mmap(fd, start, off+m.Len(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}

	inner, err := t.Transport.Register(mem.Bytes(mapping[off:]))
	if err != nil {
		return nil, errors.Join(err, unix.Munmap(mapping))
	}
	return &gpuDirectRegion{MemoryRegion: inner, device: m, mapping: mapping}, nil
}

func (t *gpuDirectTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return gpuDirectListener{l}, err
}

func (t *gpuDirectTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	c, err := t.Transport.Dial(ctx, addr, peer)
	return gpuDirectConn{c}, err
}

// gpuDirectRegion presents the inner transport's registration of a host mapping as one of device
// memory.
type gpuDirectRegion struct {
	transport.MemoryRegion
	device  mem.Memory
	mapping []byte
}

func (r *gpuDirectRegion) Close() error {
	return errors.Join(r.MemoryRegion.Close(), unix.Munmap(r.mapping))
}

func (r *gpuDirectRegion) Memory() mem.Memory { return r.device }

type gpuDirectListener struct{ transport.Listener }

func (l gpuDirectListener) Accept(ctx context.Context) (transport.Conn, error) {
	c, err := l.Listener.Accept(ctx)
	return gpuDirectConn{c}, err
}

type gpuDirectConn struct{ transport.Conn }

func (c gpuDirectConn) PostSend(r transport.Request) error { return c.Conn.PostSend(unwrapRegion(r)) }
func (c gpuDirectConn) PostRecv(r transport.Request) error { return c.Conn.PostRecv(unwrapRegion(r)) }

// unwrapRegion returns r with a region that the inner transport recognizes.
func unwrapRegion(r transport.Request) transport.Request {
	if region, ok := r.Region.(*gpuDirectRegion); ok {
		r.Region = region.MemoryRegion
	}
	return r
}
