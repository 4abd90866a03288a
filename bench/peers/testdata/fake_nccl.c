/*
 * A fake NCCL, for use with the fake CUDA driver. The ranks exchange their data through a file in TMPDIR,
 * whose path is the communicator's ID. It supports float32 and float64, and refuses the calls that would
 * fail or hang in the real library if ranks share a GPU.
 *
 *   NCCL_FAKE_VERSION=CODE   replaces the result of ncclGetVersion
 *   NCCL_FAKE_FAULT=hang     makes ncclCommRegister hang
 *   NCCL_FAKE_FAULT=wrong    leaves the last rank without its float32 results
 *   NCCL_FAKE_FAULT=init     makes ncclCommInitRank fail on the last rank
 */
#include "../gpu.h"

typedef struct { char path[128]; } nccl_id;
enum { MAX_RANKS = 8, SLOT_BYTES = 1 << 16, NCCL_MAX = 2, NCCL_FLOAT32 = 7, NCCL_FLOAT64 = 8, INVALID_USAGE = 5 };

union slot {
  float singles[SLOT_BYTES / sizeof(float)];
  double doubles[SLOT_BYTES / sizeof(double)];
};

static struct {
  uint64_t arrivals;
  union slot slots[MAX_RANKS];
} *shared;

/* The communicators of this process, each with the buffer and the stream of its pending call. */
static struct comm {
  int rank;
  char *data;
  void *stream;
} comms[MAX_RANKS];

static int size, local_ranks, in_group;
static struct { int ranks, type, op; size_t count; } pending;
static const char *last_error = "";

static int refuse(const char *reason) {
  last_error = reason;
  return INVALID_USAGE;
}

static int is_set(const char *variable, const char *value) { return getenv(variable) && !strcmp(getenv(variable), value); }

/* Returns when the processes of all ranks have called it. */
static void meet(void) {
  static uint64_t expected;
  expected += size;
  __atomic_add_fetch(&shared->arrivals, local_ranks, __ATOMIC_SEQ_CST);
  while (__atomic_load_n(&shared->arrivals, __ATOMIC_SEQ_CST) < expected) usleep(100);
}

static void reduce_slots(union slot *result, size_t bytes) {
  memcpy(result, shared->slots, bytes);
  for (const union slot *s = shared->slots + 1; s < shared->slots + size; s++) {
    if (pending.type == NCCL_FLOAT32) {
      for (size_t i = 0; i < bytes / sizeof(float); i++) result->singles[i] += s->singles[i];
      continue;
    }
    for (size_t i = 0; i < bytes / sizeof(double); i++)
      result->doubles[i] = pending.op == NCCL_MAX ? fmax(result->doubles[i], s->doubles[i]) : result->doubles[i] + s->doubles[i];
  }
}

static int run_pending(void) {
  if (pending.ranks == 0) return 0;
  if (pending.ranks != local_ranks) return refuse("the call would wait for another rank of this thread");
  pending.ranks = 0;

  int skips_last = pending.type == NCCL_FLOAT32 && is_set("NCCL_FAKE_FAULT", "wrong");
  size_t total = pending.count * (pending.type == NCCL_FLOAT32 ? sizeof(float) : sizeof(double));
  for (size_t at = 0; at < total; at += SLOT_BYTES) {
    size_t bytes = smaller(SLOT_BYTES, total - at);
    for (struct comm *c = comms; c < comms + local_ranks; c++) {
      gpu.stream = c->stream;
      GPU_COPY(DtoH, &shared->slots[c->rank], c->data + at, bytes);
    }

    union slot result;
    meet();
    reduce_slots(&result, bytes);
    meet();

    for (struct comm *c = comms; c < comms + local_ranks; c++) {
      gpu.stream = c->stream;
      if (!skips_last || c->rank != size - 1) GPU_COPY(HtoD, c->data + at, &result, bytes);
    }
  }
  return 0;
}

const char *ncclGetErrorString(int status) { return "invalid usage"; }
const char *ncclGetLastError(void *comm) { return last_error; }

int ncclGetVersion(int *code) {
  *code = getenv("NCCL_FAKE_VERSION") ? atoi(getenv("NCCL_FAKE_VERSION")) : 29900;
  return 0;
}

int ncclGetUniqueId(nccl_id *id) {
  snprintf(id->path, sizeof id->path, "%s/nccl-XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
  int fd = mkstemp(id->path);
  return fd < 0 || ftruncate(fd, sizeof *shared) || close(fd);
}

int ncclCommInitRank(struct comm **comm, int ranks, nccl_id id, int rank) {
  if (ranks > MAX_RANKS || rank >= ranks) return refuse("too many ranks");
  if (rank == ranks - 1 && is_set("NCCL_FAKE_FAULT", "init")) return refuse("injected fault");
  if (local_ranks > 0 && !(in_group && is_set("NCCL_MULTI_RANK_GPU_ENABLE", "1"))) return refuse("ranks share a GPU");

  /* The real library reports no error here, and a benchmark would take copies on the GPU for the network. */
  int has_own_host = getenv("NCCL_HOSTID") && local_ranks == 0;
  if (is_set("NCCL_NET", "Socket") && !has_own_host) return refuse("ranks of one host and GPU would bypass the sockets");

  void *library = open_library("libcuda.so.1");
  CUDA_FUNCTIONS(RESOLVE)
  shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, open(id.path, O_RDWR), 0);
  if (shared == MAP_FAILED) return refuse("wrong ID");

  size = ranks;
  *comm = &comms[local_ranks++];
  (*comm)->rank = rank;
  return 0;
}

int ncclGroupStart(void) {
  in_group = 1;
  return 0;
}

int ncclGroupEnd(void) {
  in_group = 0;
  return run_pending();
}

int ncclMemAlloc(void **p, size_t bytes) { return cuMemAlloc_v2(p, bytes); }
int ncclMemFree(void *p) { return cuMemFree_v2(p); }

int ncclCommRegister(struct comm *comm, void *p, size_t bytes, void **handle) {
  while (is_set("NCCL_FAKE_FAULT", "hang")) pause();
  *handle = comm;
  return 0;
}

int ncclCommDeregister(struct comm *comm, void *handle) { return handle == comm ? 0 : refuse("wrong handle"); }

int ncclAllReduce(const void *in, void *out, size_t count, int type, int op, struct comm *comm, void *stream) {
  if (in != out || (type != NCCL_FLOAT64 && (type != NCCL_FLOAT32 || op != 0))) return refuse("not implemented");
  for (struct comm *c = comms; c < comms + local_ranks; c++)
    if (c != comm && c->stream == stream) return refuse("ranks share a stream");

  comm->data = out;
  comm->stream = stream;
  pending.ranks++;
  pending.type = type;
  pending.op = op;
  pending.count = count;
  return in_group ? 0 : run_pending();
}
