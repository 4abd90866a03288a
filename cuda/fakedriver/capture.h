// The rules for the capture of graphs, from cuThreadExchangeStreamCaptureMode and "Prohibited and Unhandled Operations"
// in the Programming Guide. A capture discards its work, so the graphs cannot be launched. Only driver.cpp includes this.
#pragma once

#include <cuda.h>

#include <map>
#include <mutex>
#include <thread>

namespace capture {

struct sequence {
	std::thread::id thread;
	CUstreamCaptureMode mode;
	bool invalidated = false;
};

inline std::mutex mutex;
inline auto &running = *new std::map<CUstream, sequence>; // guarded by mutex
inline thread_local CUstreamCaptureMode thread_mode = CU_STREAM_CAPTURE_MODE_GLOBAL;

inline bool is_running(CUstream stream) {
	std::lock_guard<std::mutex> lock(mutex);
	return running.count(stream) > 0;
}

// invalidate makes the capture of stream fail, and reports whether there is one.
inline bool invalidate(CUstream stream) {
	std::lock_guard<std::mutex> lock(mutex);
	const auto entry = running.find(stream);
	if (entry == running.end()) return false;
	entry->second.invalidated = true;
	return true;
}

// check_unsafe_call begins a call that CUDA considers potentially unsafe, such as a query or an allocation. It
// invalidates the captures that prohibit such a call on this thread.
inline CUresult check_unsafe_call() {
	if (thread_mode == CU_STREAM_CAPTURE_MODE_RELAXED) return CUDA_SUCCESS;

	CUresult result = CUDA_SUCCESS;
	std::lock_guard<std::mutex> lock(mutex);
	for (auto &[stream, s] : running) {
		const bool is_own = s.thread == std::this_thread::get_id() && s.mode != CU_STREAM_CAPTURE_MODE_RELAXED;
		const bool is_global = s.mode == CU_STREAM_CAPTURE_MODE_GLOBAL && thread_mode == CU_STREAM_CAPTURE_MODE_GLOBAL;
		if (is_own || is_global) {
			s.invalidated = true;
			result = CUDA_ERROR_STREAM_CAPTURE_UNSUPPORTED;
		}
	}
	return result;
}

} // namespace capture

#define UNSAFE_DURING_CAPTURE() \
	if (CUresult error = capture::check_unsafe_call()) return error

extern "C" {

CUresult cuThreadExchangeStreamCaptureMode(CUstreamCaptureMode *mode) {
	std::swap(*mode, capture::thread_mode);
	return CUDA_SUCCESS;
}

CUresult cuStreamBeginCapture(CUstream stream, CUstreamCaptureMode mode) {
	std::lock_guard<std::mutex> lock(capture::mutex);
	const bool inserted = capture::running.insert({stream, {std::this_thread::get_id(), mode}}).second;
	return inserted ? CUDA_SUCCESS : CUDA_ERROR_ILLEGAL_STATE;
}

CUresult cuStreamEndCapture(CUstream stream, CUgraph *graph) {
	std::lock_guard<std::mutex> lock(capture::mutex);
	const auto entry = capture::running.extract(stream);
	if (!entry) return CUDA_ERROR_ILLEGAL_STATE;

	*graph = nullptr;
	return entry.mapped().invalidated ? CUDA_ERROR_STREAM_CAPTURE_INVALIDATED : CUDA_SUCCESS;
}

CUresult cuGraphDestroy(CUgraph) {
	return CUDA_SUCCESS;
}

} // extern "C"
