//go:build linux && cgo

package ibv

/*
#cgo LDFLAGS: -ldl
#include <errno.h>
#include <stdlib.h>
#include "table.h"
*/
import "C"

import (
	"errors"
	"fmt"
	"sync"
	"syscall"
	"unsafe"
)

// Load opens the library, once. Its error is ErrNoLibrary with the reason.
var Load = sync.OnceValue(func() error {
	reason := make([]byte, 512)
	if C.ringo_load((*C.char)(unsafe.Pointer(&reason[0])), C.size_t(len(reason))) != 0 {
		n := 0
		for n < len(reason) && reason[n] != 0 {
			n++
		}
		return fmt.Errorf("%w: %s", ErrNoLibrary, reason[:n])
	}
	return nil
})

// checkErrno is the error of a function that returns one.
func checkErrno(op string, e C.int) error {
	if e == 0 {
		return nil
	}
	return fmt.Errorf("%s: %w", op, syscall.Errno(abs(int(e))))
}

func abs(n int) int { return max(n, -n) }

// allocError is the error of a function that returned a null pointer.
func allocError(op string, err error) error {
	if err == nil {
		err = errors.New("failed without a reason")
	}
	return fmt.Errorf("%s: %w", op, err)
}

// Device is an open device.
type Device struct{ c *C.struct_context }

// Open opens the device of that name.
func Open(name string) (*Device, error) {
	var n C.int
	list, err := C.ringo_devices(&n)
	if list == nil {
		return nil, allocError("list devices", err)
	}
	defer C.ringo_free_devices(list)
	for _, d := range unsafe.Slice(list, int(n)) {
		if C.GoString(C.ringo_name(d)) != name {
			continue
		}
		c, err := C.ringo_open(d)
		if c == nil {
			return nil, allocError("open "+name, err)
		}
		return &Device{c}, nil
	}
	return nil, fmt.Errorf("no device %s: %w; its provider may be missing (Debian: ibverbs-providers)", name, syscall.ENODEV)
}

// Close gives the device back.
func (d *Device) Close() error { return checkErrno("close device", C.ringo_close(d.c)) }

// MaxCQE is the most completions that a Queue of the device holds.
func (d *Device) MaxCQE() (int, error) {
	var l C.struct_limits
	err := checkErrno("query device", C.ringo_limits(d.c, &l))
	return int(l.max_cqe), err
}

// QueryPort is the state of a port, numbered from 1.
func (d *Device) QueryPort(n int) (PortAttr, error) {
	var p C.struct_port
	err := checkErrno(fmt.Sprintf("query port %d", n), C.ringo_port(d.c, C.int(n), &p))
	return PortAttr{Active: p.state == 4, Global: p.link_layer == 2 || p.flags&1 != 0, MTU: uint32(p.active_mtu), LID: uint16(p.lid),
		MaxMessage: int(p.max_message)}, err
}

// QueryGID is an entry of a port's table of addresses.
func (d *Device) QueryGID(port, index int) ([16]byte, error) {
	var g C.union_gid
	err := checkErrno(fmt.Sprintf("query GID %d", index), C.ringo_gid(d.c, C.int(port), C.int(index), &g))
	return *(*[16]byte)(unsafe.Pointer(&g)), err
}

// AsyncFD is the descriptor on which the device's own events come, for NextEvent.
func (d *Device) AsyncFD() int { return int(d.c.async_fd) }

// GetAsyncEvent takes one event: what it is called, and the port that it is about, if any.
func (d *Device) GetAsyncEvent() (name string, kind uint32, port int, err error) {
	var t C.uint32_t
	var p C.int32_t
	if err := checkErrno("device event", C.ringo_event(d.c, &t, &p)); err != nil {
		return "", 0, 0, err
	}
	return C.GoString(C.ringo_event_name(t)), uint32(t), int(p), nil
}

// PD is what a device's memory and Pairs belong to.
type PD struct{ d *C.struct_domain }

// AllocPD makes one.
func (d *Device) AllocPD() (*PD, error) {
	p, err := C.ringo_domain(d.c)
	if p == nil {
		return nil, allocError("allocate protection domain", err)
	}
	return &PD{p}, nil
}

// Close frees the domain.
func (d *PD) Close() error { return checkErrno("free protection domain", C.ringo_free_domain(d.d)) }

// MR is registered memory.
type MR struct {
	r          *C.struct_region
	LKey, RKey uint32
}

// Register lets the device read n bytes from address on, and peers write them.
func (d *PD) Register(address uintptr, n int) (*MR, error) {
	r, err := C.ringo_register(d.d, C.uint64_t(address), C.size_t(n))
	if r == nil {
		return nil, allocError(fmt.Sprintf("register %d bytes", n), err)
	}
	return &MR{r, uint32(r.lkey), uint32(r.rkey)}, nil
}

// RegisterDMABUF does the same with memory of another device, which begins at off in the
// DMA-BUF fd. In requests it begins at address.
func (d *PD) RegisterDMABUF(fd, off, n int, address uintptr) (*MR, error) {
	r, err := C.ringo_register_dmabuf(d.d, C.int(fd), C.uint64_t(off), C.size_t(n), C.uint64_t(address))
	if r == nil {
		return nil, allocError(fmt.Sprintf("register %d bytes of a DMA-BUF", n), err)
	}
	return &MR{r, uint32(r.lkey), uint32(r.rkey)}, nil
}

// Close ends the registration.
func (r *MR) Close() error { return checkErrno("deregister", C.ringo_deregister(r.r)) }

// CompChannel tells, on its descriptor, that a Queue which was armed has completions.
type CompChannel struct {
	c  *C.struct_channel
	FD int
}

// CreateCompChannel makes one.
func (d *Device) CreateCompChannel() (*CompChannel, error) {
	c, err := C.ringo_channel(d.c)
	if c == nil {
		return nil, allocError("create completion channel", err)
	}
	return &CompChannel{c, int(c.fd)}, nil
}

// ConsumeEvent takes an event off the channel.
func (c *CompChannel) ConsumeEvent() error { return checkErrno("completion event", C.ringo_heard(c.c)) }

// Close frees the channel, after its Queues.
func (c *CompChannel) Close() error {
	return checkErrno("destroy completion channel", C.ringo_free_channel(c.c))
}

// CQ holds the completions of Pairs.
type CQ struct{ q *C.struct_cq }

// CreateCQ makes one with room for that many completions.
func (d *Device) CreateCQ(entries int, c *CompChannel) (*CQ, error) {
	q, err := C.ringo_cq(d.c, C.int(entries), c.c)
	if q == nil {
		return nil, allocError(fmt.Sprintf("create completion queue of %d", entries), err)
	}
	return &CQ{q}, nil
}

// Arm makes the Channel report the next completion.
func (q *CQ) Arm() error { return checkErrno("arm completion queue", C.ringo_arm(q.q)) }

// Poll takes completions and returns how many.
func (q *CQ) Poll(wcs []WC) (int, error) {
	if len(wcs) == 0 {
		return 0, nil
	}
	n := int(C.ringo_poll(q.q, (*C.struct_done)(unsafe.Pointer(&wcs[0])), C.int(len(wcs))))
	if n < 0 {
		return 0, checkErrno("poll completion queue", C.int(n))
	}
	return n, nil
}

// Close frees the queue, after its Pairs.
func (q *CQ) Close() error { return checkErrno("destroy completion queue", C.ringo_free_cq(q.q)) }

// QP is one end of a reliable connection.
type QP struct {
	q         *C.struct_qp
	Number    uint32
	MaxInline int // bytes of a message that Post takes at once
}

// CreateQP makes one with room for that many requests and expected messages.
func (d *PD) CreateQP(q *CQ, maxSendWR, maxRecvWR, inline int) (*QP, error) {
	caps := C.struct_caps{sends: C.uint32_t(maxSendWR), receives: C.uint32_t(maxRecvWR), send_sges: 1, receive_sges: 1, inlined: C.uint32_t(inline)}
	p, err := C.ringo_qp(d.d, q.q, &caps)
	if p == nil {
		return nil, allocError(fmt.Sprintf("create queue pair for %d requests", maxSendWR), err)
	}
	return &QP{p, uint32(p.number), int(caps.inlined)}, nil
}

// Init readies the Pair for messages that are expected, before it is connected.
func (p *QP) Init(port int) error {
	return checkErrno("initialise queue pair", C.ringo_prepare(p.q, C.int(port)))
}

// Connect makes the Pair one end of the connection that l describes.
func (p *QP) Connect(l *ConnectParams) error {
	c := C.struct_link{gid: *(*C.union_gid)(unsafe.Pointer(&l.GID)), peer: C.uint32_t(l.DestQPNum), send_psn: C.uint32_t(l.SendPSN),
		receive_psn: C.uint32_t(l.ReceivePSN), mtu: C.uint32_t(l.MTU), lid: C.uint16_t(l.LID), port: C.uint8_t(l.Port),
		gid_index: C.uint8_t(l.GIDIndex), traffic_class: C.uint8_t(l.TrafficClass), timeout: C.uint8_t(l.Timeout), retries: C.uint8_t(l.Retries)}
	if l.Global {
		c.global = 1
	}
	return checkErrno("connect queue pair", C.ringo_connect(p.q, &c))
}

// PostSend queues work in order.
func (p *QP) PostSend(wrs []WR) error {
	for len(wrs) > 0 {
		n := min(len(wrs), maxBatch)
		if err := checkErrno("post", C.ringo_post(p.q, (*C.struct_work)(unsafe.Pointer(&wrs[0])), C.int(n))); err != nil {
			return err
		}
		wrs = wrs[n:]
	}
	return nil
}

// PostRecv makes places for n messages of up to size bytes, one after the other from
// address on. Their completions have ids that count up from id.
func (p *QP) PostRecv(id uint64, address uintptr, size int, lkey uint32, n int) error {
	return checkErrno("post receive", C.ringo_expect(p.q, C.uint64_t(id), C.uint64_t(address), C.uint32_t(size), C.uint32_t(lkey), C.int(n)))
}

// Close frees the Pair. Nothing that the peer sent is written after it.
func (p *QP) Close() error { return checkErrno("destroy queue pair", C.ringo_free_qp(p.q)) }

// StatusText is the library's word for a completion's status.
func StatusText(status uint32) string { return C.GoString(C.ringo_status(C.uint32_t(status))) }
