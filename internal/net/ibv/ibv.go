//go:build linux && cgo

package ibv

/*
#cgo LDFLAGS: -ldl
#include <errno.h>
#include <stdlib.h>
#include "shim.h"
*/
import "C"

import (
	"errors"
	"fmt"
	"sync"
	"syscall"
	"unsafe"
)

// Load loads libibverbs on the first call. Its error wraps ErrNoLibrary.
var Load = sync.OnceValue(func() error {
	var reason [512]C.char
	if C.ringo_load(&reason[0], C.size_t(len(reason))) != 0 {
		return fmt.Errorf("%w: %s", ErrNoLibrary, C.GoString(&reason[0]))
	}
	return nil
})

// checkErrno converts a return code, which is 0 or an errno of either sign, to an error.
func checkErrno(op string, code C.int) error {
	if code == 0 {
		return nil
	}

	errno := int(code)
	if errno < 0 {
		errno = -errno
	}
	return fmt.Errorf("%s: %w", op, syscall.Errno(errno))
}

// allocError returns the error for a call that returned NULL. errno is the second result of the cgo
// call. It is meaningful only then, since a successful call may also leave it set.
func allocError(op string, errno error) error {
	if errno == nil {
		errno = errors.New("failed without setting errno")
	}
	return fmt.Errorf("%s: %w", op, errno)
}

// Device is an open device.
type Device struct{ handle *C.struct_context }

// Open opens the named device, such as "mlx5_0".
func Open(name string) (*Device, error) {
	var count C.int
	list, errno := C.ringo_get_device_list(&count)
	if list == nil {
		return nil, allocError("list devices", errno)
	}
	defer C.ringo_free_device_list(list)

	for _, device := range unsafe.Slice(list, int(count)) {
		if C.GoString(C.ringo_get_device_name(device)) != name {
			continue
		}
		handle, errno := C.ringo_open_device(device)
		if handle == nil {
			return nil, fmt.Errorf("%w; check access to /dev/infiniband", allocError("open "+name, errno))
		}
		return &Device{handle: handle}, nil
	}

	return nil, fmt.Errorf("open %s: %w; its provider may be missing (Debian: ibverbs-providers), "+
		"or /dev/infiniband lacks the device", name, syscall.ENODEV)
}

// Close closes the device.
func (d *Device) Close() error {
	return checkErrno("close device", C.ringo_close_device(d.handle))
}

// MaxCQE returns the maximum number of entries in a CQ.
func (d *Device) MaxCQE() (int, error) {
	var attr C.struct_device_attr
	code := C.ringo_query_device(d.handle, &attr)
	return int(attr.max_cqe), checkErrno("query device", code)
}

// Values in struct ibv_port_attr.
const (
	portStateActive     = 4 // IBV_PORT_ACTIVE
	linkLayerEthernet   = 2 // IBV_LINK_LAYER_ETHERNET
	portFlagGRHRequired = 1 // IBV_QPF_GRH_REQUIRED
)

// QueryPort returns the attributes of a port. Ports are numbered from 1.
func (d *Device) QueryPort(number int) (PortAttr, error) {
	var attr C.struct_port_attr
	code := C.ringo_query_port(d.handle, C.int(number), &attr)
	if err := checkErrno(fmt.Sprintf("query port %d", number), code); err != nil {
		return PortAttr{}, err
	}

	return PortAttr{
		Active:     attr.state == portStateActive,
		Global:     attr.link_layer == linkLayerEthernet || attr.flags&portFlagGRHRequired != 0,
		MTU:        uint32(attr.active_mtu),
		LID:        uint16(attr.lid),
		MaxMessage: int(attr.max_msg_sz),
	}, nil
}

// AsyncFD returns the file descriptor that is readable when GetAsyncEvent has an event.
func (d *Device) AsyncFD() int { return int(d.handle.async_fd) }

// GetAsyncEvent reads and acknowledges one asynchronous event. It returns the event's description,
// its ibv_event_type and, for port events, the port number.
func (d *Device) GetAsyncEvent() (name string, kind uint32, port int, err error) {
	var eventType C.uint32_t
	var portNumber C.int32_t
	code := C.ringo_get_async_event(d.handle, &eventType, &portNumber)
	if err := checkErrno("device event", code); err != nil {
		return "", 0, 0, err
	}

	description := C.GoString(C.ringo_event_type_str(eventType))
	return description, uint32(eventType), int(portNumber), nil
}

// PD is a protection domain. A QP can access only the MRs of its own PD.
type PD struct{ handle *C.struct_pd }

// AllocPD allocates a protection domain.
func (d *Device) AllocPD() (*PD, error) {
	handle, errno := C.ringo_alloc_pd(d.handle)
	if handle == nil {
		return nil, allocError("allocate protection domain", errno)
	}
	return &PD{handle: handle}, nil
}

// Close frees the PD. Its MRs and QPs must be closed first.
func (pd *PD) Close() error {
	return checkErrno("free protection domain", C.ringo_dealloc_pd(pd.handle))
}

// MR is a registered memory region.
type MR struct {
	handle *C.struct_mr
	LKey   uint32 // identifies the region in local WRs
	RKey   uint32 // identifies it in the peer's RDMA writes
}

// Register registers n bytes at address for local access and remote writes. If relaxed is set, it
// requests PCIe relaxed ordering, which libraries and devices without support for it ignore.
func (pd *PD) Register(address uintptr, n int, relaxed bool) (*MR, error) {
	handle, errno := C.ringo_reg_mr(pd.handle, C.uint64_t(address), C.size_t(n), accessFlags(relaxed))
	if handle == nil {
		return nil, allocError(fmt.Sprintf("register %d bytes", n), errno)
	}
	return newMR(handle), nil
}

// RegisterDMABUF is like Register for n bytes at offset off in the DMA-BUF fd. WRs refer to the
// start of the region as address.
func (pd *PD) RegisterDMABUF(fd, off, n int, address uintptr, relaxed bool) (*MR, error) {
	handle, errno := C.ringo_reg_dmabuf_mr(pd.handle, C.int(fd), C.uint64_t(off), C.size_t(n), C.uint64_t(address), accessFlags(relaxed))
	if handle == nil {
		return nil, allocError(fmt.Sprintf("register %d bytes of a DMA-BUF", n), errno)
	}
	return newMR(handle), nil
}

func accessFlags(relaxed bool) C.int {
	flags := C.int(C.ACCESS_LOCAL_WRITE | C.ACCESS_REMOTE_WRITE)
	if relaxed {
		flags |= C.ACCESS_RELAXED_ORDERING
	}
	return flags
}

func newMR(handle *C.struct_mr) *MR {
	return &MR{handle: handle, LKey: uint32(handle.lkey), RKey: uint32(handle.rkey)}
}

// Close deregisters the region.
func (mr *MR) Close() error {
	return checkErrno("deregister", C.ringo_dereg_mr(mr.handle))
}

// CompChannel is a completion channel. FD becomes readable when an armed CQ gets a completion.
type CompChannel struct {
	handle *C.struct_comp_channel
	FD     int
}

// CreateCompChannel creates a completion channel.
func (d *Device) CreateCompChannel() (*CompChannel, error) {
	handle, errno := C.ringo_create_comp_channel(d.handle)
	if handle == nil {
		return nil, allocError("create completion channel", errno)
	}
	return &CompChannel{handle: handle, FD: int(handle.fd)}, nil
}

// ConsumeEvent reads and acknowledges one completion event.
func (ch *CompChannel) ConsumeEvent() error {
	return checkErrno("completion event", C.ringo_consume_cq_event(ch.handle))
}

// Close destroys the channel. Its CQs must be closed first.
func (ch *CompChannel) Close() error {
	return checkErrno("destroy completion channel", C.ringo_destroy_comp_channel(ch.handle))
}

// CQ is a completion queue.
type CQ struct{ handle *C.struct_cq }

// CreateCQ creates a CQ with at least the given number of entries that sends its events to channel.
func (d *Device) CreateCQ(entries int, channel *CompChannel) (*CQ, error) {
	handle, errno := C.ringo_create_cq(d.handle, C.int(entries), channel.handle)
	if handle == nil {
		return nil, allocError(fmt.Sprintf("create completion queue with %d entries", entries), errno)
	}
	return &CQ{handle: handle}, nil
}

// Arm requests one completion event for the next WC. WCs that are already queued cause none.
func (cq *CQ) Arm() error {
	return checkErrno("arm completion queue", C.ringo_req_notify_cq(cq.handle))
}

// Poll stores available completions in wcs and returns their number. It does not block.
func (cq *CQ) Poll(wcs []WC) (int, error) {
	if len(wcs) == 0 {
		return 0, nil
	}

	n := C.ringo_poll_cq(cq.handle, (*C.struct_go_wc)(unsafe.Pointer(&wcs[0])), C.int(len(wcs)))
	if n < 0 {
		return 0, checkErrno("poll completion queue", n)
	}
	return int(n), nil
}

// Close destroys the CQ. Its QPs must be closed first.
func (cq *CQ) Close() error {
	return checkErrno("destroy completion queue", C.ringo_destroy_cq(cq.handle))
}

// QP is a reliable connected (RC) queue pair. It passes through the states of the InfiniBand
// specification:
//
//	CreateQP --> RESET
//	               | Init
//	             INIT   receives can be posted, but incoming packets are dropped
//	               | Connect
//	              RTR   ready to receive
//	               | Connect
//	              RTS   ready to send
//	               | the NIC, when a WR fails
//	             ERROR  all other WRs complete with an error
//
// This package never resets a QP, so one in the error state can only be closed.
type QP struct {
	handle    *C.struct_qp
	Number    uint32
	MaxInline int // maximum inline data size in bytes
}

// CreateQP creates a QP with the given queue sizes and inline data size. Both its queues use cq.
func (pd *PD) CreateQP(cq *CQ, maxSendWR, maxRecvWR, inline int) (*QP, error) {
	caps := C.struct_qp_cap{
		max_send_wr:     C.uint32_t(maxSendWR),
		max_recv_wr:     C.uint32_t(maxRecvWR),
		max_send_sge:    1,
		max_recv_sge:    1,
		max_inline_data: C.uint32_t(inline),
	}
	handle, errno := C.ringo_create_qp(pd.handle, cq.handle, &caps)
	if handle == nil {
		return nil, allocError(fmt.Sprintf("create queue pair for %d requests", maxSendWR), errno)
	}

	return &QP{
		handle:    handle,
		Number:    uint32(handle.qp_num),
		MaxInline: int(caps.max_inline_data), // as granted by the provider
	}, nil
}

// Init moves the QP to the INIT state, in which receives can be posted.
func (qp *QP) Init(port int, pkeyIndex uint16) error {
	return checkErrno("initialize queue pair", C.ringo_init_qp(qp.handle, C.int(port), C.uint16_t(pkeyIndex)))
}

// Connect moves the QP from INIT through RTR to RTS.
func (qp *QP) Connect(params *ConnectParams) error {
	cParams := C.struct_connect_params{
		gid:           *(*C.union_gid)(unsafe.Pointer(&params.GID)),
		dest_qp_num:   C.uint32_t(params.DestQPNum),
		sq_psn:        C.uint32_t(params.SendPSN),
		rq_psn:        C.uint32_t(params.ReceivePSN),
		mtu:           C.uint32_t(params.MTU),
		lid:           C.uint16_t(params.LID),
		port:          C.uint8_t(params.Port),
		gid_index:     C.uint8_t(params.GIDIndex),
		traffic_class: C.uint8_t(params.TrafficClass),
		sl:            C.uint8_t(params.ServiceLevel),
		timeout:       C.uint8_t(params.Timeout),
		retry_cnt:     C.uint8_t(params.Retries),
	}
	if params.Global {
		cParams.global = 1
	}
	return checkErrno("connect queue pair", C.ringo_connect_qp(qp.handle, &cParams))
}

// PostSend posts wrs to the send queue in order.
func (qp *QP) PostSend(wrs []WR) error {
	for len(wrs) > 0 {
		n := min(len(wrs), maxBatch)
		code := C.ringo_post_send(qp.handle, (*C.struct_go_wr)(unsafe.Pointer(&wrs[0])), C.int(n))
		if err := checkErrno("post", code); err != nil {
			return err
		}
		wrs = wrs[n:]
	}
	return nil
}

// PostRecv posts n contiguous receive buffers of size bytes each, starting at address. Their WR IDs
// count up from id.
func (qp *QP) PostRecv(id uint64, address uintptr, size int, lkey uint32, n int) error {
	code := C.ringo_post_recv(qp.handle, C.uint64_t(id), C.uint64_t(address), C.uint32_t(size), C.uint32_t(lkey), C.int(n))
	return checkErrno("post receive", code)
}

// Close destroys the QP. No remote write arrives through it after Close returns.
func (qp *QP) Close() error {
	return checkErrno("destroy queue pair", C.ringo_destroy_qp(qp.handle))
}

// StatusText returns the libibverbs description of a WC status.
func StatusText(status uint32) string {
	return C.GoString(C.ringo_wc_status_str(C.uint32_t(status)))
}
