// The calls that only an application makes: synchronous copies, work that takes time, and other allocators. driver.cpp
// includes this after its own definitions.
#pragma once

namespace {

// allocate_unshared is like cuMemAlloc, but CUDA IPC does not cover the memory.
CUresult allocate_unshared(CUdeviceptr *p, size_t n) {
	if (CUresult error = cuMemAlloc(p, n)) return error;

	std::lock_guard<std::mutex> lock(areas_mutex);
	find_area(*p, n)->supports_ipc = false;
	return CUDA_SUCCESS;
}

} // namespace

extern "C" {

// Like the real call for pageable memory, this one returns as soon as it has read src.
CUresult cuMemcpyHtoD(CUdeviceptr dst, const void *src, size_t n) {
	REQUIRE_CONTEXT();
	CUstream stream = CU_STREAM_LEGACY;
	USE_STREAM(stream);
	char *to = to_backing(dst, n, BY_COPY);
	if (!to) return CUDA_ERROR_INVALID_VALUE;

	const std::vector<char> staged((const char *)src, (const char *)src + n);
	stream->enqueue(false, [=] { memcpy(to, staged.data(), n); });
	stream->uses(base_of(dst));
	return CUDA_SUCCESS;
}

CUresult cuMemcpyDtoH(void *dst, CUdeviceptr src, size_t n) {
	if (CUresult error = cuMemcpyDtoHAsync(dst, src, n, CU_STREAM_LEGACY)) return error;
	return cuStreamSynchronize(CU_STREAM_LEGACY);
}

CUresult cuMemsetD32Async(CUdeviceptr dst, unsigned value, size_t count, CUstream stream) {
	REQUIRE_CONTEXT();
	USE_STREAM(stream);
	unsigned *to = (unsigned *)to_backing(dst, count * sizeof value, BY_COPY);
	if (!to) return CUDA_ERROR_INVALID_VALUE;

	stream->enqueue(false, [=] { std::fill_n(to, count, value); });
	stream->uses(base_of(dst));
	return CUDA_SUCCESS;
}

CUresult cuLaunchHostFunc(CUstream stream, CUhostFn function, void *argument) {
	REQUIRE_CONTEXT();
	USE_STREAM(stream);
	stream->enqueue(false, [=] { function(argument); });
	return CUDA_SUCCESS;
}

// Memory pools.

CUresult cuMemAllocAsync(CUdeviceptr *p, size_t n, CUstream) {
	return allocate_unshared(p, n);
}

CUresult cuMemFreeAsync(CUdeviceptr p, CUstream stream) {
	if (CUresult error = cuStreamSynchronize(stream)) return error;
	return cuMemFree(p);
}

// The virtual memory API. A reserved range already has memory, so the calls that map it have nothing to do.

CUresult cuMemAddressReserve(CUdeviceptr *p, size_t n, size_t, CUdeviceptr, unsigned long long) {
	return allocate_unshared(p, n);
}

CUresult cuMemAddressFree(CUdeviceptr p, size_t) {
	return cuMemFree(p);
}

CUresult cuMemCreate(CUmemGenericAllocationHandle *, size_t, const CUmemAllocationProp *, unsigned long long) {
	return CUDA_SUCCESS;
}

CUresult cuMemRelease(CUmemGenericAllocationHandle) {
	return CUDA_SUCCESS;
}

CUresult cuMemMap(CUdeviceptr, size_t, size_t, CUmemGenericAllocationHandle, unsigned long long) {
	return CUDA_SUCCESS;
}

CUresult cuMemUnmap(CUdeviceptr, size_t) {
	return CUDA_SUCCESS;
}

CUresult cuMemSetAccess(CUdeviceptr, size_t, const CUmemAccessDesc *, size_t) {
	return CUDA_SUCCESS;
}

} // extern "C"
