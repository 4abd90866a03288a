//go:build linux

#define _GNU_SOURCE
#include "shim.h"
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>

// BATCH is the maximum number of work requests or completions per call of the provider.
enum { BATCH = 32 };

// FUNCTIONS lists the required symbols: return type, name without "ibv_", parameters. It is expanded
// twice, to declare the function pointers and to look them up.
#define FUNCTIONS(F)                                                                           \
	F(int, fork_init, (void))                                                                  \
	F(struct device **, get_device_list, (int *))                                              \
	F(void, free_device_list, (struct device **))                                              \
	F(const char *, get_device_name, (struct device *))                                        \
	F(struct context *, open_device, (struct device *))                                        \
	F(int, close_device, (struct context *))                                                   \
	F(int, query_device, (struct context *, struct device_attr *))                             \
	F(int, query_port, (struct context *, uint8_t, struct port_attr *))                        \
	F(struct pd *, alloc_pd, (struct context *))                                               \
	F(int, dealloc_pd, (struct pd *))                                                          \
	F(struct mr *, reg_mr, (struct pd *, void *, size_t, int))                                 \
	F(int, dereg_mr, (struct mr *))                                                            \
	F(struct comp_channel *, create_comp_channel, (struct context *))                          \
	F(int, destroy_comp_channel, (struct comp_channel *))                                      \
	F(struct cq *, create_cq, (struct context *, int, void *, struct comp_channel *, int))     \
	F(int, destroy_cq, (struct cq *))                                                          \
	F(int, get_cq_event, (struct comp_channel *, struct cq **, void **))                       \
	F(void, ack_cq_events, (struct cq *, unsigned))                                            \
	F(struct qp *, create_qp, (struct pd *, struct qp_init_attr *))                            \
	F(int, modify_qp, (struct qp *, struct qp_attr *, int))                                    \
	F(int, destroy_qp, (struct qp *))                                                          \
	F(int, get_async_event, (struct context *, struct async_event *))                          \
	F(void, ack_async_event, (struct async_event *))                                           \
	F(const char *, wc_status_str, (uint32_t))                                                 \
	F(const char *, event_type_str, (uint32_t))

#define DECLARE_POINTER(result, name, parameters) result(*name) parameters;

// lib holds the library's functions. Posting, polling and arming are not among them: libibverbs
// defines those inline, as calls through the provider's table in struct context.
static struct {
	FUNCTIONS(DECLARE_POINTER)
	// Optional: requires rdma-core 28 or later. It drops access flags that the kernel does not know.
	struct mr *(*reg_mr_iova2)(struct pd *, void *, size_t, uint64_t address, unsigned access);
	// Optional: requires rdma-core 34 or later.
	struct mr *(*reg_dmabuf_mr)(struct pd *, uint64_t offset, size_t, uint64_t address, int fd, int access);
} lib;

// find_symbol looks up a symbol, preferring ABI version 1.1, which abi.h declares. Symbols that are
// unchanged since 1.0 or were added later exist only under those versions.
static void *find_symbol(void *library, const char *name) {
#ifdef __GLIBC__
	static const char *const versions[] = {
		"IBVERBS_1.1", "IBVERBS_1.0", "IBVERBS_1.8", "IBVERBS_1.12", "IBVERBS_1.13",
	};
	for (size_t i = 0; i < sizeof versions / sizeof versions[0]; i++) {
		void *symbol = dlvsym(library, name, versions[i]);
		if (symbol) return symbol;
	}
	return NULL;
#else // musl has no dlvsym; dlsym returns the default version
	return dlsym(library, name);
#endif
}

// prepare_for_fork protects registered memory in a Go program that forks.
static void prepare_for_fork(void *library) {
	// Since Linux 5.12, fork copies pinned pages, so ibv_fork_init is not needed. It would add an
	// madvise call to every registration and reject partial huge pages.
	enum { FORK_UNNEEDED = 2 }; // in enum ibv_fork_status
	int (*fork_status)(void) = find_symbol(library, "ibv_is_fork_initialized");
	if (fork_status && fork_status() == FORK_UNNEEDED) return;

	// Ignore the error: fork_init fails if another library has already registered memory.
	lib.fork_init();
}

int ringo_load(char *reason, size_t reason_size) {
	void *library = dlopen("libibverbs.so.1", RTLD_NOW);
	if (!library) {
		snprintf(reason, reason_size, "%s", dlerror());
		return -1;
	}

#define FIND_OR_RETURN(result, name, parameters)                                               \
	lib.name = find_symbol(library, "ibv_" #name);                                             \
	if (!lib.name) {                                                                           \
		snprintf(reason, reason_size, "libibverbs.so.1 lacks ibv_" #name);                     \
		return -1;                                                                             \
	}
	FUNCTIONS(FIND_OR_RETURN)
	lib.reg_mr_iova2 = find_symbol(library, "ibv_reg_mr_iova2");
	lib.reg_dmabuf_mr = find_symbol(library, "ibv_reg_dmabuf_mr");

	prepare_for_fork(library);
	return 0;
}

// Devices.

struct device **ringo_get_device_list(int *count) {
	return lib.get_device_list(count);
}

void ringo_free_device_list(struct device **list) {
	lib.free_device_list(list);
}

const char *ringo_get_device_name(struct device *device) {
	return lib.get_device_name(device);
}

struct context *ringo_open_device(struct device *device) {
	return lib.open_device(device);
}

int ringo_close_device(struct context *context) {
	return lib.close_device(context);
}

int ringo_query_device(struct context *context, struct device_attr *attr) {
	return lib.query_device(context, attr);
}

int ringo_query_port(struct context *context, int number, struct port_attr *attr) {
	return lib.query_port(context, number, attr);
}

int ringo_get_async_event(struct context *context, uint32_t *type, int32_t *port) {
	struct async_event event;
	if (lib.get_async_event(context, &event) != 0) return errno;

	*type = event.type;
	*port = event.port;
	lib.ack_async_event(&event);
	return 0;
}

const char *ringo_event_type_str(uint32_t type) {
	return lib.event_type_str(type);
}

// Protection domains and memory regions.

struct pd *ringo_alloc_pd(struct context *context) {
	return lib.alloc_pd(context);
}

int ringo_dealloc_pd(struct pd *pd) {
	return lib.dealloc_pd(pd);
}

struct mr *ringo_reg_mr(struct pd *pd, uint64_t addr, size_t length, int access) {
	void *start = (void *)(uintptr_t)addr;
	if (lib.reg_mr_iova2) return lib.reg_mr_iova2(pd, start, length, addr, access);

	// An older library would pass the optional flag to a kernel that may reject it.
	return lib.reg_mr(pd, start, length, access & ~ACCESS_RELAXED_ORDERING);
}

struct mr *ringo_reg_dmabuf_mr(struct pd *pd, int fd, uint64_t offset, size_t length, uint64_t addr, int access) {
	if (!lib.reg_dmabuf_mr) {
		errno = EOPNOTSUPP;
		return NULL;
	}
	return lib.reg_dmabuf_mr(pd, offset, length, addr, fd, access);
}

int ringo_dereg_mr(struct mr *mr) {
	return lib.dereg_mr(mr);
}

// Completion channels and completion queues.

struct comp_channel *ringo_create_comp_channel(struct context *context) {
	return lib.create_comp_channel(context);
}

int ringo_destroy_comp_channel(struct comp_channel *channel) {
	return lib.destroy_comp_channel(channel);
}

int ringo_consume_cq_event(struct comp_channel *channel) {
	struct cq *cq;
	void *cq_context;
	if (lib.get_cq_event(channel, &cq, &cq_context) != 0) return errno;

	lib.ack_cq_events(cq, 1); // destroy_cq waits until all events are acknowledged
	return 0;
}

struct cq *ringo_create_cq(struct context *context, int entries, struct comp_channel *channel) {
	return lib.create_cq(context, entries, /*cq_context=*/NULL, channel, /*comp_vector=*/0);
}

int ringo_destroy_cq(struct cq *cq) {
	return lib.destroy_cq(cq);
}

int ringo_req_notify_cq(struct cq *cq) {
	return cq->context->req_notify_cq(cq, /*solicited_only=*/0);
}

int ringo_poll_cq(struct cq *cq, struct go_wc *out, int n) {
	struct wc wcs[BATCH];
	int limit = n < BATCH ? n : BATCH;
	int count = cq->context->poll_cq(cq, limit, wcs);

	for (int i = 0; i < count; i++) {
		out[i] = (struct go_wc){
			.id = wcs[i].id,
			.status = wcs[i].status,
			.bytes = wcs[i].bytes,
			.qp = wcs[i].qp,
			.vendor = wcs[i].vendor,
		};
	}
	return count;
}

const char *ringo_wc_status_str(uint32_t status) {
	return lib.wc_status_str(status);
}

// Queue pairs.

struct qp *ringo_create_qp(struct pd *pd, struct cq *cq, struct qp_cap *caps) {
	struct qp_init_attr attr;
	memset(&attr, 0, sizeof attr);
	attr.send_cq = cq;
	attr.recv_cq = cq;
	attr.caps = *caps;
	attr.type = QPT_RC;

	struct qp *qp = lib.create_qp(pd, &attr);
	if (qp) *caps = attr.caps;
	return qp;
}

int ringo_destroy_qp(struct qp *qp) {
	return lib.destroy_qp(qp);
}

// In the three transitions below, the mask lists the attributes that ibv_modify_qp(3) requires. Those
// for RDMA reads and atomics stay zero, because the transport uses neither.

int ringo_init_qp(struct qp *qp, int port, uint16_t pkey_index) {
	struct qp_attr attr;
	memset(&attr, 0, sizeof attr);
	attr.state = QPS_INIT;
	attr.port = port;
	attr.pkey = pkey_index;
	attr.access = ACCESS_REMOTE_WRITE;

	int mask = QP_STATE | QP_PKEY_INDEX | QP_PORT | QP_ACCESS_FLAGS;
	return lib.modify_qp(qp, &attr, mask);
}

// move_to_rtr gives the QP the address of its peer and makes it ready to receive.
static int move_to_rtr(struct qp *qp, const struct connect_params *params) {
	struct qp_attr attr;
	memset(&attr, 0, sizeof attr);
	attr.state = QPS_RTR;
	attr.mtu = params->mtu;
	attr.dest_qp_num = params->dest_qp_num;
	attr.rq_psn = params->rq_psn;
	attr.min_rnr_timer = 12; // retry 0.64 ms after a receiver-not-ready NAK

	struct ah_attr *address = &attr.ah_attr;
	address->lid = params->lid;
	address->sl = params->sl;
	address->port = params->port;
	address->global = params->global;
	address->gid = params->gid;
	address->gid_index = params->gid_index;
	address->hop_limit = 255; // routed RoCE
	address->traffic_class = params->traffic_class;

	int mask = QP_STATE | QP_AV | QP_PATH_MTU | QP_DEST_QPN | QP_RQ_PSN | QP_MAX_DEST_RD_ATOMIC | QP_MIN_RNR_TIMER;
	return lib.modify_qp(qp, &attr, mask);
}

// move_to_rts gives the QP its retransmission settings and makes it ready to send.
static int move_to_rts(struct qp *qp, const struct connect_params *params) {
	struct qp_attr attr;
	memset(&attr, 0, sizeof attr);
	attr.state = QPS_RTS;
	attr.timeout = params->timeout;
	attr.retry_cnt = params->retry_cnt;
	attr.rnr_retry = 7; // infinite; the protocol always keeps enough receives posted
	attr.sq_psn = params->sq_psn;

	int mask = QP_STATE | QP_TIMEOUT | QP_RETRY_CNT | QP_RNR_RETRY | QP_SQ_PSN | QP_MAX_QP_RD_ATOMIC;
	return lib.modify_qp(qp, &attr, mask);
}

int ringo_connect_qp(struct qp *qp, struct connect_params *params) {
	int error = move_to_rtr(qp, params);
	if (error) return error;
	return move_to_rts(qp, params);
}

// The provider takes work requests as a linked list. Each has a list of scatter/gather elements (SGEs),
// which here has one entry, or none for an empty write.

int ringo_post_send(struct qp *qp, const struct go_wr *requests, int n) {
	if (n > BATCH) return EINVAL;
	if (n == 0) return 0;

	struct send_wr wrs[BATCH];
	struct sge sges[BATCH];
	for (int i = 0; i < n; i++) {
		const struct go_wr *request = &requests[i];
		sges[i] = (struct sge){.addr = request->local, .length = request->length, .lkey = request->lkey};

		struct send_wr *wr = &wrs[i];
		memset(wr, 0, offsetof(struct send_wr, rest)); // these operations do not read the rest
		wr->id = request->id;
		wr->next = i + 1 < n ? &wrs[i + 1] : NULL;
		wr->list = &sges[i];
		wr->num_sge = request->length > 0 ? 1 : 0;
		wr->opcode = request->send ? WR_SEND : WR_RDMA_WRITE;
		wr->remote = request->remote;
		wr->rkey = request->rkey;
		if (request->signaled) wr->flags |= SEND_SIGNALED;
		if (request->inlined) wr->flags |= SEND_INLINE;
	}

	struct send_wr *first_failed;
	return qp->context->post_send(qp, wrs, &first_failed);
}

int ringo_post_recv(struct qp *qp, uint64_t id, uint64_t addr, uint32_t size, uint32_t lkey, int n) {
	struct recv_wr wrs[BATCH];
	struct sge sges[BATCH];
	while (n > 0) {
		int count = n < BATCH ? n : BATCH;
		for (int i = 0; i < count; i++) {
			sges[i] = (struct sge){.addr = addr, .length = size, .lkey = lkey};
			wrs[i] = (struct recv_wr){
				.id = id,
				.next = i + 1 < count ? &wrs[i + 1] : NULL,
				.list = &sges[i],
				.num_sge = 1,
			};
			id++;
			addr += size;
		}

		struct recv_wr *first_failed;
		int error = qp->context->post_recv(qp, wrs, &first_failed);
		if (error) return error;
		n -= count;
	}
	return 0;
}
