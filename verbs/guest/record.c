// An LD_PRELOAD shim that appends the attributes passed to libibverbs to /tmp/calls, since Soft-RoCE
// ignores most of them. It also makes each process's first connection attempt time out, as during a
// link flap.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "../../internal/net/ibv/abi.h"

static int log_fd;
static int (*real_modify_qp)(struct qp *, struct qp_attr *, int mask);
static struct mr *(*real_reg_mr)(struct pd *, void *start, size_t length, uint64_t iova, unsigned access);

static int record_modify_qp(struct qp *qp, struct qp_attr *attr, int mask) {
	if (mask & QP_PKEY_INDEX) { // the transition to INIT
		dprintf(log_fd, "pkey=%d\n", attr->pkey);
		attr->pkey = 0; // the only one that Soft-RoCE has
	}

	if (mask & QP_AV) { // the transition to RTR
		static int attempts;
		attempts++;
		if (attempts == 1) return ETIMEDOUT;

		struct ah_attr *address = &attr->ah_attr;
		dprintf(log_fd, "gid=%d sl=%d tc=%d\n", address->gid_index, address->sl, address->traffic_class);
	}

	return real_modify_qp(qp, attr, mask);
}

static struct mr *record_reg_mr(struct pd *pd, void *start, size_t length, uint64_t iova, unsigned access) {
	dprintf(log_fd, "%s\n", access & ACCESS_RELAXED_ORDERING ? "relaxed" : "strict");
	return real_reg_mr(pd, start, length, iova, access);
}

// The transport finds every function with dlvsym, so that is the one to replace.
void *dlvsym(void *library, const char *name, const char *version) {
	void *(*real_dlvsym)(void *, const char *, const char *) = dlsym(RTLD_NEXT, "dlvsym");
	void *symbol = real_dlvsym(library, name, version);
	if (!log_fd) log_fd = open("/tmp/calls", O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666);
	if (!symbol) return NULL;

	if (strcmp(name, "ibv_modify_qp") == 0) {
		real_modify_qp = symbol;
		return record_modify_qp;
	}
	if (strcmp(name, "ibv_reg_mr_iova2") == 0) {
		real_reg_mr = symbol;
		return record_reg_mr;
	}
	return symbol;
}
