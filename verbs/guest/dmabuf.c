// An LD_PRELOAD shim that emulates ibv_reg_dmabuf_mr, which Soft-RoCE lacks, for tests with
// file-backed fake GPUs. It maps the file and registers the mapping with the device address as its
// IOVA. Offsets are relative to the current file position.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../internal/ibv/abi.h"

static void *library;
static void *(*find)(void *, const char *, const char *);

static struct mr *register_file(struct pd *d, uint64_t off, size_t n, uint64_t addr, int fd, int access) {
	struct mr *(*reg_mr_iova)(struct pd *, void *, size_t, uint64_t, int) = find(library, "ibv_reg_mr_iova", "IBVERBS_1.7");
	off += lseek(fd, 0, SEEK_CUR);
	size_t before = off % 4096;
	char *p = mmap(NULL, before + n, PROT_READ | PROT_WRITE, MAP_SHARED, fd, off - before);
	if (!reg_mr_iova || p == MAP_FAILED) return NULL;
	struct mr *r = reg_mr_iova(d, p + before, n, addr, access);
	munmap(p, before + n); // the MR keeps the pages pinned
	return r;
}

void *dlvsym(void *h, const char *name, const char *version) {
	if (!find) find = dlsym(RTLD_NEXT, "dlvsym");
	if (strcmp(name, "ibv_reg_dmabuf_mr") != 0) return find(h, name, version);
	library = h;
	return register_file;
}
