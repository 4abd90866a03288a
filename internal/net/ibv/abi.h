// The subset of the libibverbs ABI that this package uses, redeclared so that building does not
// require the rdma-core headers. testdata/abi.c checks sizes, offsets and constants against
// <infiniband/verbs.h>.
//
// Struct names omit the ibv_ prefix, so that both headers can be included together.
#ifndef RINGO_ABI_H
#define RINGO_ABI_H

#include <stdint.h>
#include <stddef.h>

struct device; // opaque
struct pd; // opaque
struct cq;
struct qp;
struct wc;
struct send_wr;
struct recv_wr;

struct context { // leading fields, including the provider's function table
	struct device *device;
	void *before_poll[11];
	int (*poll_cq)(struct cq *, int, struct wc *);
	int (*req_notify_cq)(struct cq *, int);
	void *before_send[12];
	int (*post_send)(struct qp *, struct send_wr *, struct send_wr **);
	int (*post_recv)(struct qp *, struct recv_wr *, struct recv_wr **);
	void *rest[5];
	int command_fd, async_fd;
};

struct comp_channel {
	struct context *context;
	int fd;
};

struct cq { // leading fields only
	struct context *context;
};

struct mr {
	struct context *context;
	struct pd *pd;
	void *addr;
	size_t length;
	uint32_t handle, lkey, rkey;
};

struct qp { // leading fields only
	struct context *context;
	void *user;
	struct pd *pd;
	struct cq *send_cq, *recv_cq;
	void *srq;
	uint32_t handle, qp_num;
};

union gid {
	uint8_t raw[16];
	uint64_t align;
};

struct port_attr {
	uint32_t state, max_mtu, active_mtu;
	int32_t gid_tbl_len;
	uint32_t caps, max_msg_sz, bad_pkeys, qkey_violations;
	uint16_t pkeys, lid, sm_lid;
	uint8_t lmc, vls, sm_sl, subnet_timeout, init_type, width, speed, physical, link_layer, flags;
	uint16_t caps2;
	uint8_t reserved[64]; // space for fields added by later versions
};

struct device_attr {
	char firmware[64];
	uint64_t node_guid, image_guid, max_region, page_sizes;
	uint32_t vendor, part, hardware;
	int32_t max_qp, max_qp_wr;
	uint32_t flags;
	int32_t max_sge, max_sge_read, max_cq, max_cqe, max_mr, max_pd;
	uint8_t reserved[256];
};

struct qp_cap {
	uint32_t max_send_wr, max_recv_wr, max_send_sge, max_recv_sge, max_inline_data;
};

struct qp_init_attr {
	void *user;
	struct cq *send_cq, *recv_cq;
	void *srq;
	struct qp_cap caps;
	uint32_t type;
	int32_t sq_sig_all;
};

struct ah_attr { // the address of the peer
	union gid gid;
	uint32_t flow;
	uint8_t gid_index, hop_limit, traffic_class;
	uint16_t lid;
	uint8_t sl, path_bits, rate, global, port;
};

struct qp_attr {
	uint32_t state, current, mtu, migration, qkey, rq_psn, sq_psn, dest_qp_num, access;
	struct qp_cap caps;
	struct ah_attr ah_attr, alt_ah_attr;
	uint16_t pkey, alternate_pkey;
	uint8_t notify, draining, max_rd_atomic, max_dest_rd_atomic, min_rnr_timer, port, timeout;
	uint8_t retry_cnt, rnr_retry, alternate_port, alternate_timeout;
	uint32_t rate;
};

struct sge { // a scatter/gather element
	uint64_t addr;
	uint32_t length, lkey;
};

struct recv_wr {
	uint64_t id;
	struct recv_wr *next;
	struct sge *list;
	int32_t num_sge;
};

struct send_wr {
	uint64_t id;
	struct send_wr *next;
	struct sge *list;
	int32_t num_sge;
	uint32_t opcode, flags, immediate;
	uint64_t remote;
	uint32_t rkey;
	uint8_t rest[96]; // fields of unused operations
};

struct wc { // a work completion
	uint64_t id;
	uint32_t status, opcode, vendor, bytes, immediate, qp, source;
	uint32_t flags;
	uint16_t pkey, slid;
	uint8_t sl, path_bits;
};

struct async_event {
	union {
		void *element;
		int32_t port;
	};
	uint32_t type;
};

// The constants are named as in libibverbs, without the IBV_ prefix.

enum { // send_wr.opcode
	WR_RDMA_WRITE = 0,
	WR_SEND = 2,
};

enum { // send_wr.flags
	SEND_SIGNALED = 1 << 1,
	SEND_INLINE = 1 << 3,
};

enum { // access flags of an MR or a QP
	ACCESS_LOCAL_WRITE = 1 << 0,
	ACCESS_REMOTE_WRITE = 1 << 1,
	ACCESS_RELAXED_ORDERING = 1 << 20,
};

enum { // qp_init_attr.type
	QPT_RC = 2,
};

enum { // qp_attr.state
	QPS_INIT = 1,
	QPS_RTR = 2,
	QPS_RTS = 3,
	QPS_ERR = 6,
};

enum { // the mask of ibv_modify_qp, which selects fields of qp_attr
	QP_STATE = 1 << 0,
	QP_ACCESS_FLAGS = 1 << 3,
	QP_PKEY_INDEX = 1 << 4,
	QP_PORT = 1 << 5,
	QP_AV = 1 << 7,
	QP_PATH_MTU = 1 << 8,
	QP_TIMEOUT = 1 << 9,
	QP_RETRY_CNT = 1 << 10,
	QP_RNR_RETRY = 1 << 11,
	QP_RQ_PSN = 1 << 12,
	QP_MAX_QP_RD_ATOMIC = 1 << 13,
	QP_MIN_RNR_TIMER = 1 << 15,
	QP_SQ_PSN = 1 << 16,
	QP_MAX_DEST_RD_ATOMIC = 1 << 17,
	QP_DEST_QPN = 1 << 20,
};

#endif
