// The first functions that Ringo calls in libcuda and libibverbs. They report the call and find no device.
#include <stdio.h>
#include <stdlib.h>

enum { CUDA_ERROR_NO_DEVICE = 100 };

int cuInit(unsigned flags) {
	fputs("called cuInit\n", stderr);
	return CUDA_ERROR_NO_DEVICE;
}

void **ibv_get_device_list(int *count) {
	fputs("called ibv_get_device_list\n", stderr);
	*count = 0;
	return calloc(1, sizeof(void *));
}
