/*
 * Fake CUDA support for MPI, for use with the fake CUDA driver. It copies device memory to the host
 * and calls the real MPI through its profiling interface. float32 only.
 */
#include "../gpu.h"
#include <mpi.h>

static int on_device(const void *p) {
  static int (*cuMemGetAddressRange_v2)(void **, size_t *, const void *);
  void *library, *base;
  size_t size;
  if (!cuInit) {
    if (!(library = dlopen("libcuda.so.1", RTLD_NOW | RTLD_NOLOAD))) return 0;
    CUDA_FUNCTIONS(RESOLVE)
    RESOLVE(cuMemGetAddressRange_v2)
  }
  if (cuMemGetAddressRange_v2(&base, &size, p)) return 0;
  if (!gpu.stream) gpu.stream = gpu_new_stream();
  return 1;
}

/* A buffer and its copy in host memory, which is the buffer itself unless it is on a device. */
struct staged {
  void *buffer, *host;
  size_t bytes;
};

static struct staged stage(const void *buffer, int count) {
  struct staged s = {(void *)buffer, (void *)buffer, count * sizeof(float)};
  if (count && on_device(buffer)) GPU_COPY(DtoH, s.host = malloc(s.bytes), buffer, s.bytes);
  return s;
}

static int unstage(struct staged s, int status) {
  if (s.host != s.buffer) {
    GPU_COPY(HtoD, s.buffer, s.host, s.bytes);
    free(s.host);
  }
  return status;
}

int MPIX_Query_cuda_support(void) { return 1; }

int MPI_Allreduce(const void *in, void *out, int n, MPI_Datatype type, MPI_Op op, MPI_Comm comm) {
  struct staged s = stage(out, n);
  return unstage(s, PMPI_Allreduce(in, s.host, n, type, op, comm));
}

int MPI_Send(const void *in, int n, MPI_Datatype type, int to, int tag, MPI_Comm comm) {
  struct staged s = stage(in, n);
  return unstage(s, PMPI_Send(s.host, n, type, to, tag, comm));
}

static struct staged pending; /* of the only outstanding receive */

int MPI_Irecv(void *out, int n, MPI_Datatype type, int from, int tag, MPI_Comm comm, MPI_Request *request) {
  pending = stage(out, n);
  return PMPI_Irecv(pending.host, n, type, from, tag, comm, request);
}

int MPI_Wait(MPI_Request *request, MPI_Status *status) { return unstage(pending, PMPI_Wait(request, status)); }

int MPI_Sendrecv(const void *in, int in_count, MPI_Datatype in_type, int to, int in_tag, void *out, int out_count,
                 MPI_Datatype out_type, int from, int out_tag, MPI_Comm comm, MPI_Status *status) {
  MPI_Request request;
  MPI_Irecv(out, out_count, out_type, from, out_tag, comm, &request);
  MPI_Send(in, in_count, in_type, to, in_tag, comm);
  return MPI_Wait(&request, status);
}
