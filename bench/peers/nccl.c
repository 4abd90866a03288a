/*
 * Benchmarks NCCL's AllReduce with one process per GPU; see protocol.h. MPI distributes the
 * communicator's ID and combines the timings. A timed call ends when the stream is idle.
 * libnccl.so.2 (2.19 or later) is loaded at run time.
 *
 * Additional option:
 *   --register   allocate the buffer with ncclMemAlloc and register it with the communicator
 */
#include "gpu.h"

/* From nccl.h. */
typedef struct { char bytes[128]; } nccl_id;
enum { NCCL_SUM = 0, NCCL_FLOAT32 = 7, NCCL_BFLOAT16 = 9 };

#define NCCL_FUNCTIONS(F) \
  F(ncclGetVersion, int *) \
  F(ncclGetUniqueId, nccl_id *) \
  F(ncclCommInitRank, void **, int, nccl_id, int) \
  F(ncclCommDestroy, void *) \
  F(ncclMemAlloc, void **, size_t) \
  F(ncclMemFree, void *) \
  F(ncclCommRegister, void *, void *, size_t, void **) \
  F(ncclCommDeregister, void *, void *) \
  F(ncclAllReduce, const void *, void *, size_t, int, int, void *, void *)
NCCL_FUNCTIONS(DECLARE)
static const char *(*ncclGetErrorString)(int);

static void *comm, *registration;
static int registered;

static void nccl_check(int status, const char *call) {
  if (status) fail(call, ncclGetErrorString(status));
}

#define NCCL(name, ...) nccl_check(name(__VA_ARGS__), #name)

static void begin(struct peer *p, const struct job *j) {
  (void)p;
  if (registered) {
    NCCL(ncclMemAlloc, &gpu.data, j->count * j->width);
    NCCL(ncclCommRegister, comm, gpu.data, j->count * j->width, &registration);
  } else {
    gpu_begin(j);
  }
}

static void *run(struct peer *p, const struct job *j) {
  (void)p;
  int type = j->element == FLOAT32 ? NCCL_FLOAT32 : NCCL_BFLOAT16;
  NCCL(ncclAllReduce, gpu.data, gpu.data, j->count, type, NCCL_SUM, comm, gpu.stream);
  CUDA(cuStreamSynchronize, gpu.stream);
  return gpu.data;
}

static void end(struct peer *p) {
  (void)p;
  if (registered) {
    NCCL(ncclCommDeregister, comm, registration);
    NCCL(ncclMemFree, gpu.data);
  } else {
    gpu_end();
  }
}

static void nccl_start(struct peer *p) {
  static char version[64];
  void *library = open_library("libnccl.so.2");
  NCCL_FUNCTIONS(RESOLVE)
  RESOLVE(ncclGetErrorString)
  int code;
  NCCL(ncclGetVersion, &code);
  snprintf(version, sizeof version, "NCCL %d.%d.%d", code / 10000, code / 100 % 100, code % 100);
  p->version = version;
  nccl_id id;
  if (p->rank == 0) NCCL(ncclGetUniqueId, &id);
  MPI_Bcast(&id, sizeof id, MPI_BYTE, 0, MPI_COMM_WORLD);
  NCCL(ncclCommInitRank, &comm, p->size, id, p->rank);
}

int main(int argc, char **argv) {
  struct peer p = {.library = "nccl", .begin = begin, .run = run, .end = end};
  struct options o = default_options();
  for (int i = 1; i < argc; i++) {
    if (!strcmp(argv[i], "--register")) registered = 1;
    else if (!common_option(&o, argc, argv, &i)) fail("unknown option", argv[i]);
  }
  p.config = registered ? "registered" : "default";
  gpu_open(&p);
  mpi_start(&p, &argc, &argv);
  nccl_start(&p);
  serve(&p, &o);
  NCCL(ncclCommDestroy, comm);
  mpi_finish();
  return 0;
}
