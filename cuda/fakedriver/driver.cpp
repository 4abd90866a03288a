// A fake CUDA driver for testing without a GPU. It implements the calls that package cuda makes and
// is designed to expose synchronization bugs:
//
//   - Each stream is a thread that adds random delays.
//   - Device memory starts out poisoned, and host access to it faults.
//   - RINGO_TEST_CUDA_FAIL=CALL:N:CODE makes the N-th call to CALL fail with the CUresult CODE. Codes
//     of 700 and above mean a lost device and make later calls fail too.
//   - RINGO_TEST_CUDA_LEDGER=DIR makes each process count its unreleased resources in a file in DIR.
//
// cuda/test.sh builds it and selects it with LD_LIBRARY_PATH.
#include <cuda.h>

#include <dlfcn.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <condition_variable>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <functional>
#include <map>
#include <mutex>
#include <random>
#include <set>
#include <string>
#include <thread>

#include "../kernels/reduce.cu"

namespace {

// Resources tracked for leak detection.
enum kind { MEMORY, STREAMS, EVENTS, CONTEXTS, REGISTRATIONS, MAPPINGS, MODULES, KINDS };

std::atomic<int> *ledger() {
	static std::atomic<int> *counts = [] {
		const char *dir = getenv("RINGO_TEST_CUDA_LEDGER");
		std::string path = dir ? std::string(dir) + "/" + std::to_string(getpid()) : "/dev/null";
		int fd = dir ? open(path.c_str(), O_RDWR | O_CREAT, 0600) : -1;
		if (fd >= 0 && ftruncate(fd, KINDS * sizeof(int)) != 0) abort();
		void *p = mmap(nullptr, 4096, PROT_READ | PROT_WRITE, fd >= 0 ? MAP_SHARED : MAP_PRIVATE | MAP_ANONYMOUS, fd, 0);
		return (std::atomic<int> *)p;
	}();
	return counts;
}

void count(kind k, int n) { ledger()[k] += n; }

// Fault injection.
std::atomic<int> lost{0};

CUresult injected_error(const char *call) {
	static const std::string wanted = getenv("RINGO_TEST_CUDA_FAIL") ? getenv("RINGO_TEST_CUDA_FAIL") : "";
	static std::atomic<int> calls{0};
	if (lost) return (CUresult)lost.load();
	size_t colon = wanted.find(':');
	if (colon == std::string::npos || wanted.compare(0, colon, call) != 0) return CUDA_SUCCESS;
	int n = 0, code = 0;
	sscanf(wanted.c_str() + colon, ":%d:%d", &n, &code);
	if (++calls != n) return CUDA_SUCCESS;
	if (code >= 700) lost = code;
	return (CUresult)code;
}

#define MAYFAIL(call) \
	if (CUresult e = injected_error(#call)) return e

// An area is a device allocation: a file mapped inaccessibly at the address that the program sees,
// and read-write for the fake device. IPC peers map the same file.
struct area {
	char *address, *backing;
	size_t size;
	int fd;
};
std::mutex areas_mutex;
std::map<char *, area> areas;

area map_area(int fd, size_t size) {
	area a{nullptr, nullptr, size, fd};
	a.address = (char *)mmap(nullptr, size, PROT_NONE, MAP_SHARED, fd, 0);
	a.backing = (char *)mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	std::lock_guard<std::mutex> l(areas_mutex);
	areas[a.address] = a;
	return a;
}

bool unmap_area(CUdeviceptr p) {
	std::lock_guard<std::mutex> l(areas_mutex);
	auto i = areas.find((char *)p);
	if (i == areas.end()) return false;
	munmap(i->second.address, i->second.size);
	munmap(i->second.backing, i->second.size);
	close(i->second.fd);
	areas.erase(i);
	return true;
}

// find returns the area that contains the n bytes at p, or null. The caller holds areas_mutex.
const area *find(CUdeviceptr p, size_t n) {
	auto i = areas.upper_bound((char *)p);
	if (i == areas.begin()) return nullptr;
	const area &a = (--i)->second;
	return (size_t)((char *)p - a.address) + n <= a.size ? &a : nullptr;
}

// backing translates device address p to the read-write mapping. It returns null if the range is
// not allocated.
char *backing(CUdeviceptr p, size_t n) {
	std::lock_guard<std::mutex> l(areas_mutex);
	const area *a = find(p, n);
	return a ? a->backing + ((char *)p - a->address) : nullptr;
}

} // namespace

struct CUstream_st {
	std::mutex m;
	std::condition_variable changed;
	std::deque<std::function<void()>> tasks;
	bool stopping = false, idle = true;
	std::thread thread;

	CUstream_st() : thread([this] { run(); }) {}

	void run() {
		std::minstd_rand random((unsigned)(size_t)this);
		std::unique_lock<std::mutex> l(m);
		while (true) {
			idle = tasks.empty();
			changed.notify_all();
			changed.wait(l, [&] { return stopping || !tasks.empty(); });
			if (tasks.empty()) return;
			idle = false;
			auto task = std::move(tasks.front());
			tasks.pop_front();
			l.unlock();
			if (random() % 16 == 0) usleep(random() % 60);
			task();
			l.lock();
		}
	}

	CUresult post(std::function<void()> task) {
		std::lock_guard<std::mutex> l(m);
		tasks.push_back(std::move(task));
		changed.notify_all();
		return CUDA_SUCCESS;
	}

	void drain() {
		std::unique_lock<std::mutex> l(m);
		changed.wait(l, [&] { return tasks.empty() && idle; });
	}
};

struct CUevent_st {
	std::atomic<unsigned> recorded{0}, done{0};
};

struct CUmod_st {
	std::string image;
};

struct CUfunc_st {
	std::string name;
	void *code;
};

struct CUctx_st {
	int device;
};

static CUctx_st contexts[2] = {{0}, {1}};
static thread_local CUcontext current;

#define NEEDS_CONTEXT \
	if (!current) return CUDA_ERROR_INVALID_CONTEXT

extern "C" {

CUresult cuInit(unsigned) { return injected_error("cuInit"); }

CUresult cuDeviceGetCount(int *n) {
	*n = 2;
	return CUDA_SUCCESS;
}

CUresult cuDeviceGet(CUdevice *d, int ordinal) {
	if (ordinal < 0 || ordinal > 1) return CUDA_ERROR_INVALID_DEVICE;
	*d = ordinal;
	return CUDA_SUCCESS;
}

CUresult cuDevicePrimaryCtxRetain(CUcontext *c, CUdevice d) {
	MAYFAIL(cuDevicePrimaryCtxRetain);
	count(CONTEXTS, 1);
	*c = &contexts[d];
	return CUDA_SUCCESS;
}

CUresult cuDevicePrimaryCtxRelease(CUdevice) {
	count(CONTEXTS, -1);
	return CUDA_SUCCESS;
}

CUresult cuCtxSetCurrent(CUcontext c) {
	current = c;
	return CUDA_SUCCESS;
}

CUresult cuMemAlloc(CUdeviceptr *p, size_t n) {
	NEEDS_CONTEXT;
	MAYFAIL(cuMemAlloc);
	if (n == 0) return CUDA_ERROR_INVALID_VALUE;
	if (n > (size_t)1 << 30) return CUDA_ERROR_OUT_OF_MEMORY;
	int fd = memfd_create("fakedriver", MFD_CLOEXEC);
	if (fd < 0 || ftruncate(fd, n) != 0) return CUDA_ERROR_OUT_OF_MEMORY;
	area a = map_area(fd, n);
	memset(a.backing, 0xa5, n);
	count(MEMORY, 1);
	*p = (CUdeviceptr)a.address;
	return CUDA_SUCCESS;
}

CUresult cuMemFree(CUdeviceptr p) {
	NEEDS_CONTEXT;
	if (!unmap_area(p)) return CUDA_ERROR_INVALID_VALUE;
	count(MEMORY, -1);
	return CUDA_SUCCESS;
}

CUresult cuMemGetAddressRange(CUdeviceptr *base, size_t *size, CUdeviceptr p) {
	std::lock_guard<std::mutex> l(areas_mutex);
	const area *a = find(p, 1);
	if (!a) return CUDA_ERROR_INVALID_VALUE;
	*base = (CUdeviceptr)a->address, *size = a->size;
	return CUDA_SUCCESS;
}

static std::mutex registrations_mutex;
static std::set<void *> registrations;

CUresult cuMemHostRegister(void *p, size_t n, unsigned) {
	NEEDS_CONTEXT;
	MAYFAIL(cuMemHostRegister);
	if (n == 0) return CUDA_ERROR_INVALID_VALUE;
	std::lock_guard<std::mutex> l(registrations_mutex);
	if (!registrations.insert(p).second) return CUDA_ERROR_HOST_MEMORY_ALREADY_REGISTERED;
	count(REGISTRATIONS, 1);
	return CUDA_SUCCESS;
}

CUresult cuMemHostUnregister(void *p) {
	NEEDS_CONTEXT;
	std::lock_guard<std::mutex> l(registrations_mutex);
	if (!registrations.erase(p)) return CUDA_ERROR_HOST_MEMORY_NOT_REGISTERED;
	count(REGISTRATIONS, -1);
	return CUDA_SUCCESS;
}

CUresult cuStreamCreate(CUstream *s, unsigned) {
	NEEDS_CONTEXT;
	MAYFAIL(cuStreamCreate);
	count(STREAMS, 1);
	*s = new CUstream_st;
	return CUDA_SUCCESS;
}

CUresult cuStreamDestroy(CUstream s) {
	NEEDS_CONTEXT;
	{
		std::lock_guard<std::mutex> l(s->m);
		s->stopping = true;
		s->changed.notify_all();
	}
	s->thread.join();
	delete s;
	count(STREAMS, -1);
	return CUDA_SUCCESS;
}

CUresult cuStreamSynchronize(CUstream s) {
	NEEDS_CONTEXT;
	s->drain();
	return (CUresult)lost.load();
}

CUresult cuEventCreate(CUevent *e, unsigned) {
	NEEDS_CONTEXT;
	MAYFAIL(cuEventCreate);
	count(EVENTS, 1);
	*e = new CUevent_st;
	return CUDA_SUCCESS;
}

CUresult cuEventDestroy(CUevent e) {
	NEEDS_CONTEXT;
	delete e;
	count(EVENTS, -1);
	return CUDA_SUCCESS;
}

CUresult cuEventRecord(CUevent e, CUstream s) {
	NEEDS_CONTEXT;
	MAYFAIL(cuEventRecord);
	unsigned n = ++e->recorded;
	return s->post([e, n] { e->done = n; });
}

CUresult cuEventQuery(CUevent e) {
	NEEDS_CONTEXT;
	MAYFAIL(cuEventQuery);
	return e->done == e->recorded ? CUDA_SUCCESS : CUDA_ERROR_NOT_READY;
}

CUresult cuMemcpyHtoDAsync(CUdeviceptr dst, const void *src, size_t n, CUstream s) {
	NEEDS_CONTEXT;
	MAYFAIL(cuMemcpyHtoDAsync);
	char *to = backing(dst, n);
	if (!to) return CUDA_ERROR_INVALID_VALUE;
	return s->post([=] { memcpy(to, src, n); });
}

CUresult cuMemcpyDtoHAsync(void *dst, CUdeviceptr src, size_t n, CUstream s) {
	NEEDS_CONTEXT;
	MAYFAIL(cuMemcpyDtoHAsync);
	char *from = backing(src, n);
	if (!from) return CUDA_ERROR_INVALID_VALUE;
	return s->post([=] { memcpy(dst, from, n); });
}

CUresult cuMemcpyDtoDAsync(CUdeviceptr dst, CUdeviceptr src, size_t n, CUstream s) {
	NEEDS_CONTEXT;
	MAYFAIL(cuMemcpyDtoDAsync);
	char *to = backing(dst, n), *from = backing(src, n);
	if (!to || !from) return CUDA_ERROR_INVALID_VALUE;
	return s->post([=] { memmove(to, from, n); });
}

CUresult cuIpcGetMemHandle(CUipcMemHandle *h, CUdeviceptr p) {
	NEEDS_CONTEXT;
	MAYFAIL(cuIpcGetMemHandle);
	std::lock_guard<std::mutex> l(areas_mutex);
	auto i = areas.find((char *)p);
	if (i == areas.end()) return CUDA_ERROR_INVALID_VALUE;
	memset(h, 0, sizeof *h);
	snprintf(h->reserved, sizeof h->reserved, "%d %d %zu", getpid(), i->second.fd, i->second.size);
	return CUDA_SUCCESS;
}

CUresult cuIpcOpenMemHandle(CUdeviceptr *p, CUipcMemHandle h, unsigned) {
	NEEDS_CONTEXT;
	MAYFAIL(cuIpcOpenMemHandle);
	int pid, peer;
	size_t size;
	// Like the real driver, reject a handle from the same process.
	if (sscanf(h.reserved, "%d %d %zu", &pid, &peer, &size) != 3 || pid == getpid()) return CUDA_ERROR_INVALID_CONTEXT;
	int fd = open(("/proc/" + std::to_string(pid) + "/fd/" + std::to_string(peer)).c_str(), O_RDWR | O_CLOEXEC);
	if (fd < 0) return CUDA_ERROR_MAP_FAILED;
	*p = (CUdeviceptr)map_area(fd, size).address;
	count(MAPPINGS, 1);
	return CUDA_SUCCESS;
}

CUresult cuIpcCloseMemHandle(CUdeviceptr p) {
	NEEDS_CONTEXT;
	if (!unmap_area(p)) return CUDA_ERROR_INVALID_VALUE;
	count(MAPPINGS, -1);
	return CUDA_SUCCESS;
}

// Emulate a GPU whose GPUDirect RDMA writes must be flushed.
CUresult cuDeviceGetAttribute(int *v, CUdevice_attribute a, CUdevice) {
	*v = a == CU_DEVICE_ATTRIBUTE_GPU_DIRECT_RDMA_FLUSH_WRITES_OPTIONS;
	return CUDA_SUCCESS;
}

CUresult cuFlushGPUDirectRDMAWrites(CUflushGPUDirectRDMAWritesTarget, CUflushGPUDirectRDMAWritesScope) {
	NEEDS_CONTEXT;
	return injected_error("cuFlushGPUDirectRDMAWrites");
}

CUresult cuPointerSetAttribute(const void *, CUpointer_attribute, CUdeviceptr p) {
	NEEDS_CONTEXT;
	return backing(p, 1) ? CUDA_SUCCESS : CUDA_ERROR_INVALID_VALUE;
}

// Instead of a DMA-BUF, return the area's file, positioned at the start of the range. The dmabuf.c
// shim of the RDMA tests relies on this convention.
CUresult cuMemGetHandleForAddressRange(void *fd, CUdeviceptr p, size_t n, CUmemRangeHandleType, unsigned long long) {
	NEEDS_CONTEXT;
	MAYFAIL(cuMemGetHandleForAddressRange);
	if (p % 4096 || n % 4096) return CUDA_ERROR_INVALID_VALUE;
	std::lock_guard<std::mutex> l(areas_mutex);
	const area *a = find(p, 1);
	if (!a) return CUDA_ERROR_INVALID_VALUE;
	int f = open(("/proc/self/fd/" + std::to_string(a->fd)).c_str(), O_RDWR | O_CLOEXEC);
	if (f < 0) return CUDA_ERROR_OPERATING_SYSTEM;
	lseek(f, (char *)p - a->address, SEEK_SET);
	*(int *)fd = f;
	return CUDA_SUCCESS;
}

CUresult cuModuleLoadData(CUmodule *m, const void *image) {
	NEEDS_CONTEXT;
	MAYFAIL(cuModuleLoadData);
	count(MODULES, 1);
	*m = new CUmod_st{(const char *)image};
	return CUDA_SUCCESS;
}

CUresult cuModuleUnload(CUmodule m) {
	NEEDS_CONTEXT;
	delete m;
	count(MODULES, -1);
	return CUDA_SUCCESS;
}

// The kernel must exist in the PTX, but the code that runs is the CPU build of the same source.
CUresult cuModuleGetFunction(CUfunction *f, CUmodule m, const char *name) {
	static std::mutex guard;
	static std::map<std::string, CUfunc_st> functions;
	void *code = dlsym(dlopen("libcuda.so.1", RTLD_NOW | RTLD_NOLOAD), name);
	if (!code || m->image.find(".entry " + std::string(name) + "(") == std::string::npos) return CUDA_ERROR_NOT_FOUND;
	std::lock_guard<std::mutex> l(guard);
	*f = &(functions[name] = {name, code});
	return CUDA_SUCCESS;
}

CUresult cuLaunchKernel(CUfunction f, unsigned blocks, unsigned, unsigned, unsigned threads, unsigned, unsigned,
                        unsigned, CUstream s, void **params, void **) {
	NEEDS_CONTEXT;
	MAYFAIL(cuLaunchKernel);
	if (blocks == 0 || threads == 0 || threads > 1024) return CUDA_ERROR_INVALID_VALUE;
	auto each = [=](std::function<void()> thread) {
		blockDim.x = threads, gridDim.x = blocks;
		for (blockIdx.x = 0; blockIdx.x < blocks; blockIdx.x++)
			for (threadIdx.x = 0; threadIdx.x < threads; threadIdx.x++) thread();
	};
	void *code = f->code;
	if (f->name == "convert") {
		conversion c = *(conversion *)params[0];
		c.dst = (u8 *)backing((CUdeviceptr)c.dst, 1), c.src = (u8 *)backing((CUdeviceptr)c.src, 1);
		if (!c.dst || !c.src) return CUDA_ERROR_INVALID_VALUE;
		return s->post([=] { each([&] { ((void (*)(const conversion &))code)(c); }); });
	}
	fold k = *(fold *)params[0];
	k.dst = (u8 *)backing((CUdeviceptr)k.dst, 1);
	bool known = k.dst && k.count <= 64;
	for (u32 i = 0; known && i < k.count; i++) known = (k.xs[i] = (u8 *)backing((CUdeviceptr)k.xs[i], 1));
	if (!known) return CUDA_ERROR_INVALID_VALUE;
	return s->post([=] { each([&] { ((void (*)(const fold &))code)(k); }); });
}

CUresult cuGetErrorName(CUresult e, const char **name) {
	*name = "fake driver error";
	return CUDA_SUCCESS;
}

} // extern "C"
