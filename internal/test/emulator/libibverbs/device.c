// Devices, protection domains and memory regions.
#include "fabric.h"

#include <arpa/inet.h>
#include <dirent.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/auxv.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>

#include "../../../../cuda/fakedriver/dma.h"

// verbs.h wraps these functions in macros.
#undef ibv_get_device_list
#undef ibv_query_port
#undef ibv_reg_mr

#define DEVICES_DIR "/sys/class/infiniband"

#define PAGE_BYTES getauxval(AT_PAGESZ) // unlike getpagesize, it follows pagesize.c

struct fabric *fabric;
struct counters *counters;
int own_pid;

// The fabric.

void die(const char *format, ...) {
	va_list arguments;
	va_start(arguments, format);
	fputs("emulated libibverbs: ", stderr);
	vfprintf(stderr, format, arguments);
	fputs("\n", stderr);
	abort();
}

static const char *required_variable(const char *name) {
	const char *value = getenv(name);
	if (!value) die("%s is not set; start this program through package emulator", name);
	return value;
}

// map_file maps the file that an environment variable names, and extends it to size bytes.
static void *map_file(const char *variable, size_t size) {
	const char *path = required_variable(variable);
	int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
	if (fd < 0 || ftruncate(fd, size) != 0) die("%s: %m", path);

	void *mapping = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_NORESERVE, fd, 0);
	if (mapping == MAP_FAILED) die("map %s: %m", path);
	close(fd);
	return mapping;
}

// process_path stores the path of a file in the machine's /proc, which lists the processes of all hosts.
static void process_path(char path[PATH_MAX], const char *name) {
	snprintf(path, PATH_MAX, "%s/%s", required_variable("RINGO_TEST_VERBS_PROC"), name);
}

static void join_fabric(void) {
	fabric = map_file("RINGO_TEST_VERBS_FABRIC", sizeof *fabric);
	counters = map_file("RINGO_TEST_VERBS_COUNTERS", sizeof *counters);

	char path[PATH_MAX], pid[16] = "";
	process_path(path, "self");
	if (readlink(path, pid, sizeof pid - 1) < 0) die("%s: %m", path);
	own_pid = atoi(pid);
}

int open_of_process(int pid, const char *name) {
	char relative[64], path[PATH_MAX];
	snprintf(relative, sizeof relative, "%d/%s", pid, name);
	process_path(path, relative);
	return open(path, O_RDWR | O_NONBLOCK | O_CLOEXEC);
}

uint32_t allocate_slot(_Atomic uint32_t *last, uint32_t limit, const char *what) {
	uint32_t index = ++*last;
	if (index >= limit) die("the job has created more than %u %s", limit - 1, what);
	return index;
}

// Sysfs.

enum { MAX_ATTRIBUTE = 64 };

// read_attribute reports whether a device has the named file, and stores its first line without the newline.
static bool read_attribute(const struct ibv_device *device, const char *name, char text[MAX_ATTRIBUTE]) {
	char path[PATH_MAX];
	snprintf(path, sizeof path, DEVICES_DIR "/%s/%s", device->name, name);
	FILE *file = fopen(path, "re");
	if (!file) return false;

	bool ok = fgets(text, MAX_ATTRIBUTE, file) != NULL;
	fclose(file);
	if (ok) text[strcspn(text, "\n")] = '\0';
	return ok;
}

// read_number returns the number with which a file of a device starts.
static int read_number(const struct ibv_device *device, const char *name) {
	char text[MAX_ATTRIBUTE];
	if (!read_attribute(device, name, text)) die("%s has no attribute %s", device->name, name);
	return strtol(text, NULL, 0);
}

static struct port read_port(const struct ibv_device *device) {
	char link_layer[MAX_ATTRIBUTE] = "";
	read_attribute(device, "ports/1/link_layer", link_layer);

	return (struct port){
		.number = read_number(device, "emulator/number"),
		.own_gid = read_number(device, "emulator/own_gid"),
		.host = read_number(device, "emulator/host"),
		.network = read_number(device, "emulator/network"),
		.blocked = read_number(device, "emulator/blocked"),
		.active = read_number(device, "ports/1/state") == IBV_PORT_ACTIVE,
		.ethernet = strcmp(link_layer, "Ethernet") == 0,
		.lid = read_number(device, "ports/1/lid"),
	};
}

bool read_gid(const struct ibv_device *device, int index, union ibv_gid *gid) {
	char name[32], text[MAX_ATTRIBUTE];
	snprintf(name, sizeof name, "ports/1/gids/%d", index);
	return read_attribute(device, name, text) && inet_pton(AF_INET6, text, gid->raw) == 1;
}

// Devices.

int ibv_fork_init(void) {
	return 0;
}

struct ibv_device **ibv_get_device_list(int *count) {
	struct ibv_device **list = calloc(MAX_PORTS + 1, sizeof *list);
	int n = 0;

	DIR *dir = opendir(DEVICES_DIR);
	for (struct dirent *entry; dir && (entry = readdir(dir));) {
		if (entry->d_name[0] == '.') continue;
		list[n] = calloc(1, sizeof **list);
		snprintf(list[n]->name, sizeof list[n]->name, "%.63s", entry->d_name);
		n++;
	}
	if (dir) closedir(dir);

	if (count) *count = n;
	return list;
}

void ibv_free_device_list(struct ibv_device **list) {
	for (int i = 0; list[i]; i++) free(list[i]);
	free(list);
}

const char *ibv_get_device_name(struct ibv_device *device) {
	return device->name;
}

struct ibv_context *ibv_open_device(struct ibv_device *device) {
	static pthread_once_t once = PTHREAD_ONCE_INIT;
	pthread_once(&once, join_fabric);

	int async_fd = eventfd(0, EFD_CLOEXEC); // never becomes readable
	if (async_fd < 0) return NULL;

	struct context *context = calloc(1, sizeof *context);
	context->device = *device;
	context->port = read_port(device);
	context->ibv.device = &context->device;
	context->ibv.async_fd = async_fd;
	context->ibv.ops.poll_cq = poll_cq;
	context->ibv.ops.req_notify_cq = req_notify_cq;
	context->ibv.ops.post_send = post_send;
	context->ibv.ops.post_recv = post_recv;
	return &context->ibv;
}

int ibv_close_device(struct ibv_context *context) {
	close(context->async_fd);
	free(context);
	return 0;
}

int ibv_query_device(struct ibv_context *context, struct ibv_device_attr *attr) {
	*attr = (struct ibv_device_attr){.max_cqe = MAX_CQE, .max_sge = 1, .phys_port_cnt = 1};
	return 0;
}

int ibv_query_port(struct ibv_context *context, uint8_t number, struct _compat_ibv_port_attr *compat) {
	if (number != 1) return EINVAL;
	const struct port port = read_port(context->device);

	struct ibv_port_attr *attr = (struct ibv_port_attr *)compat;
	attr->state = port.active ? IBV_PORT_ACTIVE : IBV_PORT_DOWN;
	attr->max_mtu = IBV_MTU_4096;
	attr->active_mtu = IBV_MTU_4096;
	attr->max_msg_sz = read_number(context->device, "emulator/no_messages") ? 0 : MAX_MESSAGE;
	attr->lid = port.lid;
	attr->link_layer = port.ethernet ? IBV_LINK_LAYER_ETHERNET : IBV_LINK_LAYER_INFINIBAND;
	return 0;
}

int ibv_get_async_event(struct ibv_context *context, struct ibv_async_event *event) {
	errno = EAGAIN;
	return -1;
}

void ibv_ack_async_event(struct ibv_async_event *event) {}

const char *ibv_event_type_str(enum ibv_event_type type) {
	return "unknown";
}

// Protection domains.

struct ibv_pd *ibv_alloc_pd(struct ibv_context *context) {
	struct ibv_pd *pd = calloc(1, sizeof(struct pd));
	pd->context = context;
	pd->handle = ++fabric->last_pd;
	return pd;
}

int ibv_dealloc_pd(struct ibv_pd *pd) {
	if (((struct pd *)pd)->users > 0) die("a protection domain is freed before its QPs and MRs");
	free(pd);
	return 0;
}

// GPU memory.

static __typeof__(fakedriver_dma_gpu) *dma_gpu;
static __typeof__(fakedriver_dma_read) *dma_read;
static __typeof__(fakedriver_dma_write) *dma_write;

static void load_fake_driver(void) {
	void *driver = dlopen("libcuda.so.1", RTLD_NOW);
	if (!driver) die("%s", dlerror());

	dma_gpu = dlsym(driver, "fakedriver_dma_gpu");
	dma_read = dlsym(driver, "fakedriver_dma_read");
	dma_write = dlsym(driver, "fakedriver_dma_write");
	if (!dma_gpu || !dma_read || !dma_write) die("libcuda.so.1 is not the fake driver");
}

// read_gpudirect returns how a device accesses the memory of a GPU.
static enum gpudirect read_gpudirect(const struct ibv_device *device, int gpu) {
	char name[32];
	snprintf(name, sizeof name, "emulator/gpudirect/%d", gpu);
	return read_number(device, name);
}

const char *read_gpu(int port, uint64_t address, size_t length) {
	return dma_read(port, address, length);
}

// Keeps a landing buffer mapped while it is read. Another thread may deregister its MR at any time.
static pthread_mutex_t landing_mutex = PTHREAD_MUTEX_INITIALIZER;

void deliver(int port, const struct arrival *arrival) {
	const struct shared_mr *mr = &fabric->mrs[arrival->key];
	pthread_mutex_lock(&landing_mutex);
	if (mr->pd == 0) die("an MR was deregistered while its QP could still write to it");

	if (mr->landing) {
		dma_write(port, arrival->address, mr->landing + (arrival->address - mr->address), arrival->length);
	} else {
		memcpy((void *)arrival->address, arrival->withheld, arrival->length);
	}
	pthread_mutex_unlock(&landing_mutex);
}

// Memory regions.

static struct ibv_mr *add_mr(struct ibv_pd *pd, uint64_t address, size_t length, int access, char *landing, enum gpudirect gpudirect) {
	const uint32_t key = allocate_slot(&fabric->last_mr, MAX_MRS, "MRs");
	struct shared_mr *shared = &fabric->mrs[key];
	shared->access = access;
	shared->address = address;
	shared->length = length;
	shared->landing = landing;
	shared->gpudirect = gpudirect;
	shared->pd = pd->handle; // last, because it makes the MR valid
	((struct pd *)pd)->users++;
	counters->registrations++;
	counters->unreleased++;

	struct ibv_mr *mr = calloc(1, sizeof *mr);
	*mr = (struct ibv_mr){.context = pd->context, .pd = pd, .addr = (void *)address, .length = length, .lkey = key};
	mr->rkey = key ^ REMOTE_KEY_BIT;
	return mr;
}

static bool is_valid_access(int access) {
	return (access & IBV_ACCESS_LOCAL_WRITE) || !(access & IBV_ACCESS_REMOTE_WRITE);
}

// permits reports whether the page of an address can be registered with the given flags.
static bool permits(char *address, int access) {
	if (access & IBV_ACCESS_LOCAL_WRITE) {
		// The kernel adds 0 atomically, which cannot undo the write of another thread.
		int unused = 0;
		const uintptr_t word = (uintptr_t)address & -sizeof(int);
		return syscall(SYS_futex, &unused, FUTEX_WAKE_OP_PRIVATE, 0, NULL, word, FUTEX_OP(FUTEX_OP_ADD, 0, FUTEX_OP_CMP_EQ, 0)) >= 0;
	}

	char byte;
	struct iovec to = {&byte, 1}, from = {address, 1};
	return process_vm_readv(getpid(), &to, 1, &from, 1, 0) == 1;
}

// The addresses of a fake GPU are not readable, so they are refused as on a host without nvidia-peermem.
struct ibv_mr *ibv_reg_mr(struct ibv_pd *pd, void *address, size_t length, int access) {
	if (length == 0 || !is_valid_access(access)) {
		errno = EINVAL;
		return NULL;
	}
	if (!permits(address, access) || !permits((char *)address + length - 1, access)) {
		errno = EFAULT;
		return NULL;
	}
	return add_mr(pd, (uint64_t)address, length, access, NULL, GPUDIRECT_WORKS);
}

// The IOVA must be the device address, which identifies the memory in place of the DMA-BUF.
struct ibv_mr *ibv_reg_dmabuf_mr(struct ibv_pd *pd, uint64_t offset, size_t length, uint64_t iova, int fd, int access) {
	static pthread_once_t once = PTHREAD_ONCE_INIT;
	pthread_once(&once, load_fake_driver);

	const int gpu = dma_gpu(iova, length);
	const bool is_open = fcntl(fd, F_GETFD) >= 0;
	const bool same_page_offset = offset % PAGE_BYTES == iova % PAGE_BYTES; // as the kernel requires
	if (gpu < 0 || !is_open || !same_page_offset || !is_valid_access(access)) {
		errno = EINVAL;
		return NULL;
	}

	const enum gpudirect gpudirect = read_gpudirect(pd->context->device, gpu);
	if (gpudirect == GPUDIRECT_UNSUPPORTED) {
		errno = EOPNOTSUPP;
		return NULL;
	}

	char *landing = mmap(NULL, length, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	if (landing == MAP_FAILED) return NULL;
	return add_mr(pd, iova, length, access, landing, gpudirect);
}

int ibv_dereg_mr(struct ibv_mr *mr) {
	struct shared_mr *shared = &fabric->mrs[mr->lkey];
	pthread_mutex_lock(&landing_mutex);
	shared->pd = 0;
	if (shared->landing) munmap(shared->landing, shared->length);
	pthread_mutex_unlock(&landing_mutex);

	((struct pd *)mr->pd)->users--;
	counters->unreleased--;
	free(mr);
	return 0;
}

const struct shared_mr *find_mr(uint32_t key, int pd, uint64_t address, uint64_t length) {
	if (key >= MAX_MRS) return NULL;

	const struct shared_mr *mr = &fabric->mrs[key];
	if (mr->pd != pd) return NULL;
	const bool contains = address >= mr->address && address + length <= mr->address + mr->length;
	return contains ? mr : NULL;
}
