// Wrappers for the dynamically loaded libibverbs functions, since cgo cannot call function pointers.
// Posting and polling are batched because a cgo call costs about as much as posting one work request.
//
// Unless noted otherwise, a wrapper that returns a pointer returns NULL and sets errno on failure, and
// one that returns an int returns 0 or an error code.
#ifndef RINGO_SHIM_H
#define RINGO_SHIM_H

#include "abi.h"

// ringo_load loads the library. It returns 0, or -1 with a NUL-terminated error message in reason.
int ringo_load(char *reason, size_t reason_size);

// Devices.

struct device **ringo_get_device_list(int *count);
void ringo_free_device_list(struct device **list);
const char *ringo_get_device_name(struct device *device);
struct context *ringo_open_device(struct device *device);
int ringo_close_device(struct context *context);
int ringo_query_device(struct context *context, struct device_attr *attr);
int ringo_query_port(struct context *context, int number, struct port_attr *attr);

// Reads and acknowledges one event. It blocks unless async_fd is non-blocking.
int ringo_get_async_event(struct context *context, uint32_t *type, int32_t *port);
const char *ringo_event_type_str(uint32_t type);

// Protection domains and memory regions.

struct pd *ringo_alloc_pd(struct context *context);
int ringo_dealloc_pd(struct pd *pd);
struct mr *ringo_reg_mr(struct pd *pd, uint64_t addr, size_t length, int access);
// Registers a range of a DMA-BUF. Work requests refer to its start as addr (the IOVA).
struct mr *ringo_reg_dmabuf_mr(struct pd *pd, int fd, uint64_t offset, size_t length, uint64_t addr, int access);
int ringo_dereg_mr(struct mr *mr);

// Completion channels and completion queues.

struct comp_channel *ringo_create_comp_channel(struct context *context);
int ringo_destroy_comp_channel(struct comp_channel *channel);
int ringo_consume_cq_event(struct comp_channel *channel); // reads and acknowledges one event
struct cq *ringo_create_cq(struct context *context, int entries, struct comp_channel *channel);
int ringo_destroy_cq(struct cq *cq);
int ringo_req_notify_cq(struct cq *cq);

// A work completion. The layout matches the Go type WC.
struct go_wc {
	uint64_t id;
	uint32_t status, bytes, qp, vendor;
};

// Stores up to n completions in out. It returns their number, or a negative value on failure.
int ringo_poll_cq(struct cq *cq, struct go_wc *out, int n);
const char *ringo_wc_status_str(uint32_t status);

// Queue pairs.

// Creates a reliable connected QP, and updates caps to the sizes that it has.
struct qp *ringo_create_qp(struct pd *pd, struct cq *cq, struct qp_cap *caps);
int ringo_destroy_qp(struct qp *qp);

// The fields of struct qp_attr that vary between connections; see the Go type ConnectParams.
struct connect_params {
	union gid gid;
	uint32_t dest_qp_num, sq_psn, rq_psn, mtu;
	uint16_t lid;
	uint8_t port, gid_index, global, traffic_class, sl, timeout, retry_cnt;
};

int ringo_init_qp(struct qp *qp, int port, uint16_t pkey_index);
int ringo_connect_qp(struct qp *qp, struct connect_params *params);

// An RDMA write or a send. The layout matches the Go type WR.
struct go_wr {
	uint64_t id, local, remote;
	uint32_t length, lkey, rkey;
	uint8_t send, signaled, inlined;
};

// Posts n work requests, at most one batch.
int ringo_post_send(struct qp *qp, const struct go_wr *requests, int n);

// Posts n contiguous receive buffers of size bytes each at addr, with IDs counting up from id.
int ringo_post_recv(struct qp *qp, uint64_t id, uint64_t addr, uint32_t size, uint32_t lkey, int n);

#endif
