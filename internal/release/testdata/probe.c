// The first functions that Ringo calls after it has loaded libcuda and libibverbs. They report the call.
#include <stdio.h>

enum { CUDA_ERROR_NO_DEVICE = 100, IBV_FORK_UNNEEDED = 2 };

int cuInit(unsigned flags) {
	fputs("called libcuda\n", stderr);
	return CUDA_ERROR_NO_DEVICE;
}

int ibv_is_fork_initialized(void) {
	fputs("called libibverbs\n", stderr);
	return IBV_FORK_UNNEEDED;
}
