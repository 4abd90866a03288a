/*
 * Benchmarks NCCL's AllReduce; see protocol.h. A timed call ends when the streams are idle.
 * libnccl.so.2 (2.19 or later) is loaded at run time, and MPI is not used.
 *
 * Additional options:
 *   --ranks N      run N ranks on this host. Without it, Open MPI's launcher starts a process for each rank.
 *   --one-process  run those ranks in one process and on the first GPU, instead of a process and a GPU for
 *                  each. That needs NCCL 2.30, and the variables of sharedGPUEnvironment in arbench's setting.go.
 *   --own-hosts    make the process of each rank claim a host of its own, so that NCCL uses only its network
 *   --register     allocate the buffers with ncclMemAlloc and register them with the communicators
 */
#include "gpu.h"
#include <sys/wait.h>

/* From nccl.h. */
typedef struct { unsigned char bytes[128]; } nccl_id;
enum { NCCL_SUM = 0, NCCL_MAX = 2, NCCL_FLOAT32 = 7, NCCL_FLOAT64 = 8, NCCL_BFLOAT16 = 9 };

#define NCCL_FUNCTIONS(F) \
  F(ncclGetVersion, int *) \
  F(ncclGetUniqueId, nccl_id *) \
  F(ncclCommInitRank, void **, int, nccl_id, int) \
  F(ncclGroupStart, void) \
  F(ncclGroupEnd, void) \
  F(ncclMemAlloc, void **, size_t) \
  F(ncclMemFree, void *) \
  F(ncclCommRegister, void *, void *, size_t, void **) \
  F(ncclCommDeregister, void *, void *) \
  F(ncclAllReduce, const void *, void *, size_t, int, int, void *, void *)
NCCL_FUNCTIONS(DECLARE)
static const char *(*ncclGetErrorString)(int);
static const char *(*ncclGetLastError)(void *);

/* The ranks that this process drives. Each has its own stream, because their kernels wait for each other. */
static struct rank {
  void *comm, *stream, *data, *registration;
} *ranks;

static int registered;

static void nccl_check(int status, const char *call) {
  if (!status) return;
  char detail[512];
  snprintf(detail, sizeof detail, "%s; %s", ncclGetErrorString(status), ncclGetLastError(NULL));
  fail(call, detail);
}

#define NCCL(name, ...) nccl_check(name(__VA_ARGS__), #name)

static void begin(struct peer *p, const struct job *j) {
  size_t bytes = j->count * j->width;
  for (struct rank *r = ranks; r < ranks + driven_ranks(p); r++) {
    if (registered) {
      NCCL(ncclMemAlloc, &r->data, bytes);
      NCCL(ncclCommRegister, r->comm, r->data, bytes, &r->registration);
    } else {
      r->data = gpu_alloc(bytes);
    }
  }
}

static void end(struct peer *p) {
  for (struct rank *r = ranks; r < ranks + driven_ranks(p); r++) {
    if (registered) {
      NCCL(ncclCommDeregister, r->comm, r->registration);
      NCCL(ncclMemFree, r->data);
    } else {
      CUDA(cuMemFree_v2, r->data);
    }
  }
}

static void upload(const struct job *j, int index, const void *period) { gpu_repeat(j, ranks[index].data, period); }

static void *download(const struct job *j, int index, const void *result) {
  (void)result;
  return gpu_download(j, index, ranks[index].data);
}

static void *run(struct peer *p, const struct job *j) {
  int type = j->element == FLOAT32 ? NCCL_FLOAT32 : NCCL_BFLOAT16;
  if (p->drives_all) NCCL(ncclGroupStart);
  for (struct rank *r = ranks; r < ranks + driven_ranks(p); r++)
    NCCL(ncclAllReduce, r->data, r->data, j->count, type, NCCL_SUM, r->comm, r->stream);
  if (p->drives_all) NCCL(ncclGroupEnd);

  for (struct rank *r = ranks; r < ranks + driven_ranks(p); r++) CUDA(cuStreamSynchronize, r->stream);
  return ranks->data;
}

static void combine_values(struct peer *p, double *v, int n, enum combine how) {
  static void *scratch;
  static size_t capacity;
  if (p->drives_all) return; /* the values already cover all ranks */

  size_t bytes = (size_t)n * sizeof *v;
  if (bytes > capacity) {
    if (scratch) CUDA(cuMemFree_v2, scratch);
    scratch = gpu_alloc(bytes);
    capacity = bytes;
  }

  GPU_COPY(HtoD, scratch, v, bytes);
  NCCL(ncclAllReduce, scratch, scratch, n, NCCL_FLOAT64, how == COMBINE_MAX ? NCCL_MAX : NCCL_SUM, ranks->comm, gpu.stream);
  GPU_COPY(DtoH, v, scratch, bytes);
}

static void barrier(struct peer *p) {
  double unused = 0;
  combine_values(p, &unused, 1, COMBINE_SUM);
}

/* Starts a process for each of n ranks, and returns the rank in that process. The caller's own process
   exits when all ranks have, or as soon as one fails, because NCCL would wait for that rank forever. */
static int fork_ranks(int n) {
  die_with_parent();
  for (int rank = 0; rank < n; rank++) {
    pid_t pid = fork();
    if (pid < 0) fail("fork", strerror(errno));
    if (pid == 0) return rank;
  }

  for (int status; wait(&status) > 0;) {
    if (WIFSIGNALED(status)) fail("a rank was killed", strsignal(WTERMSIG(status)));
    if (status) exit(WEXITSTATUS(status));
  }
  exit(0);
}

static void claim_own_host(int rank) {
  char name[32];
  snprintf(name, sizeof name, "rank%d", rank);
  if (setenv("NCCL_HOSTID", name, 1)) fail("setenv", strerror(errno));
}

static void load_nccl(struct peer *p) {
  enum { FIRST_TO_SHARE_GPUS = 23000 };
  static char version[64];
  void *library = open_library("libnccl.so.2");
  NCCL_FUNCTIONS(RESOLVE)
  RESOLVE(ncclGetErrorString)
  RESOLVE(ncclGetLastError)

  int code;
  NCCL(ncclGetVersion, &code);
  snprintf(version, sizeof version, "NCCL %d.%d.%d", code / 10000, code / 100 % 100, code % 100);
  p->version = version;
  if (p->drives_all && code < FIRST_TO_SHARE_GPUS)
    fail(version, "ranks that share a GPU need NCCL 2.30 or later; install it, for example from conda-forge, "
                  "and put its directory first in LD_LIBRARY_PATH");
}

static void create_communicators(const struct peer *p, const char *control) {
  nccl_id id;
  if (p->rank == 0) NCCL(ncclGetUniqueId, &id);
  if (!p->drives_all) relay(p, control, id.bytes, sizeof id.bytes);

  ranks = alloc_bytes(driven_ranks(p) * sizeof *ranks, 0);
  for (int i = 0; i < driven_ranks(p); i++) ranks[i].stream = i == 0 ? gpu.stream : gpu_new_stream();

  NCCL(ncclGroupStart);
  for (int i = 0; i < driven_ranks(p); i++) NCCL(ncclCommInitRank, &ranks[i].comm, p->size, id, p->rank + i);
  NCCL(ncclGroupEnd);
}

int main(int argc, char **argv) {
  struct peer p = {.library = "nccl", .begin = begin, .run = run, .end = end, .barrier = barrier, .combine = combine_values};
  struct options o = default_options();
  int own_hosts = 0;
  for (int i = 1; i < argc; i++) {
    if (!strcmp(argv[i], "--register")) registered = 1;
    else if (!strcmp(argv[i], "--one-process")) p.drives_all = 1;
    else if (!strcmp(argv[i], "--own-hosts")) own_hosts = 1;
    else if (!strcmp(argv[i], "--ranks") && i + 1 < argc) p.size = atoi(argv[++i]);
    else if (!common_option(&o, argc, argv, &i)) fail("unknown option", argv[i]);
  }
  if (p.size < 0 || (p.drives_all && p.size == 0)) fail("want --ranks of 1 or more", NULL);
  p.config = registered ? "registered" : "default";

  /* CUDA does not survive a fork, so it starts afterward. */
  int local_rank = 0;
  if (p.size == 0) {
    p.rank = from_launcher("OMPI_COMM_WORLD_RANK");
    p.size = from_launcher("OMPI_COMM_WORLD_SIZE");
    local_rank = from_launcher("OMPI_COMM_WORLD_LOCAL_RANK");
  } else if (!p.drives_all) {
    p.rank = fork_ranks(p.size);
    local_rank = p.rank;
  }
  die_with_parent();
  if (own_hosts) claim_own_host(p.rank);

  load_nccl(&p);
  gpu_open(&p, local_rank);
  p.upload = upload;
  p.download = download;
  create_communicators(&p, o.control);
  serve(&p, &o);
  _exit(0); /* skips NCCL's teardown, which is slow and can wait for other ranks */
}
