// An LD_PRELOAD shim that emulates ibv_reg_dmabuf_mr, which Soft-RoCE lacks, for tests with
// file-backed fake GPUs. It maps the file and registers the mapping with the device address as its
// IOVA. Offsets are relative to the current file position.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../../internal/net/ibv/abi.h"

enum { PAGE_BYTES = 4096 };

typedef struct mr *reg_mr_iova_fn(struct pd *, void *start, size_t length, uint64_t iova, int access);

static void *libibverbs;
static void *(*real_dlvsym)(void *library, const char *name, const char *version);

static struct mr *fake_reg_dmabuf_mr(struct pd *pd, uint64_t offset, size_t length, uint64_t iova, int fd, int access) {
	reg_mr_iova_fn *reg_mr_iova = real_dlvsym(libibverbs, "ibv_reg_mr_iova", "IBVERBS_1.7");
	if (!reg_mr_iova) return NULL;

	// A mapping must start at a page boundary of the file.
	uint64_t file_offset = offset + lseek(fd, 0, SEEK_CUR);
	size_t padding = file_offset % PAGE_BYTES;
	char *mapping = mmap(NULL, padding + length, PROT_READ | PROT_WRITE, MAP_SHARED, fd, file_offset - padding);
	if (mapping == MAP_FAILED) return NULL;

	struct mr *mr = reg_mr_iova(pd, mapping + padding, length, iova, access);
	munmap(mapping, padding + length); // the MR keeps the pages pinned
	return mr;
}

// The transport finds every function with dlvsym, so that is the one to replace.
void *dlvsym(void *library, const char *name, const char *version) {
	if (!real_dlvsym) real_dlvsym = dlsym(RTLD_NEXT, "dlvsym");

	if (strcmp(name, "ibv_reg_dmabuf_mr") == 0) {
		libibverbs = library;
		return fake_reg_dmabuf_mr;
	}
	return real_dlvsym(library, name, version);
}
