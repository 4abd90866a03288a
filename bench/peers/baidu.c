/*
 * A reimplementation of Baidu's 2017 ring AllReduce (baidu-research/baidu-allreduce, CPU path);
 * see protocol.h.
 *
 * Like the original, each timed call:
 *   - gathers and compares the lengths of all ranks (MPI_Allgather of one integer);
 *   - partitions the vector into one chunk per rank, with the remainder in the first chunks;
 *   - allocates an output vector and a one-chunk scratch buffer, and copies the input to the
 *     output, so above the allocator's mmap threshold every call incurs page faults;
 *   - runs P-1 reduce-scatter steps of MPI_Irecv, blocking MPI_Send, MPI_Wait and then the
 *     reduction, so communication and computation do not overlap;
 *   - runs P-1 allgather steps of MPI_Sendrecv directly into the output;
 *   - frees the scratch buffer. The caller frees the output outside the timed region.
 *
 * Unlike the original, it has no CUDA path, C++ containers or exceptions, and its reduction loop is
 * optimized (-O3 -march=native), which works in its favor.
 *
 * Additional option:
 *   --in-place  run the ring on the caller's vector and reuse the scratch buffer, avoiding the
 *               copy, the allocations and the page faults
 */
#include "mpi_peer.h"

static int in_place;
static float *cached_scratch;
static float *output;

struct chunk {
  size_t from, len;
};

static struct chunk chunk_of(size_t n, int ranks, int index) {
  size_t base = n / (size_t)ranks, rest = n % (size_t)ranks, k = (size_t)index;
  struct chunk c;
  c.from = k * base + (k < rest ? k : rest);
  c.len = base + (k < rest);
  return c;
}

static void *must_alloc(size_t bytes) {
  void *p = malloc(bytes ? bytes : 1);
  if (!p) fail("out of memory", NULL);
  return p;
}

static void add(float *restrict to, const float *restrict from, size_t n) {
  for (size_t i = 0; i < n; i++) to[i] += from[i];
}

static void check_lengths(int ranks, size_t n) {
  unsigned long local = n, *all = must_alloc(sizeof *all * (size_t)ranks);
  MPI_Allgather(&local, 1, MPI_UNSIGNED_LONG, all, 1, MPI_UNSIGNED_LONG, MPI_COMM_WORLD);
  for (int r = 0; r < ranks; r++)
    if (all[r] != local) fail("ranks disagree on the length", NULL);
  free(all);
}

static void ring(int rank, int ranks, float *v, size_t n, float *scratch) {
  const int left = (rank + ranks - 1) % ranks, right = (rank + 1) % ranks;
  for (int step = 0; step < ranks - 1; step++) {
    struct chunk out = chunk_of(n, ranks, (rank - step + ranks) % ranks);
    struct chunk in = chunk_of(n, ranks, (rank - step - 1 + ranks) % ranks);
    MPI_Request receive;
    MPI_Irecv(scratch, (int)in.len, MPI_FLOAT, left, 0, MPI_COMM_WORLD, &receive);
    MPI_Send(v + out.from, (int)out.len, MPI_FLOAT, right, 0, MPI_COMM_WORLD);
    MPI_Wait(&receive, MPI_STATUS_IGNORE);
    add(v + in.from, scratch, in.len);
  }
  for (int step = 0; step < ranks - 1; step++) {
    struct chunk out = chunk_of(n, ranks, (rank + 1 - step + ranks) % ranks);
    struct chunk in = chunk_of(n, ranks, (rank - step + ranks) % ranks);
    MPI_Sendrecv(v + out.from, (int)out.len, MPI_FLOAT, right, 0, v + in.from, (int)in.len, MPI_FLOAT, left, 0,
                 MPI_COMM_WORLD, MPI_STATUS_IGNORE);
  }
}

static void *run(struct peer *p, const struct job *j) {
  float *data = j->in;
  const size_t n = j->count;
  if (in_place) {
    ring(p->rank, p->size, data, n, cached_scratch);
    return data;
  }
  check_lengths(p->size, n);
  output = must_alloc(n * sizeof *output);
  memcpy(output, data, n * sizeof *output);
  float *scratch = must_alloc(chunk_of(n, p->size, 0).len * sizeof *scratch);
  ring(p->rank, p->size, output, n, scratch);
  free(scratch);
  return output;
}

static void after_run(struct peer *p) {
  (void)p;
  free(output);
  output = NULL;
}

static void begin(struct peer *p, const struct job *j) {
  if (j->operation != ALLREDUCE || j->element != FLOAT32) fail("only float32 allreduce is supported", NULL);
  if (j->count > INT_MAX) fail("element count exceeds INT_MAX", NULL);
  if (in_place) cached_scratch = alloc_bytes(chunk_of(j->count, p->size, 0).len * sizeof *cached_scratch, 0);
}

static void end(struct peer *p) {
  (void)p;
  free(cached_scratch);
  cached_scratch = NULL;
}

int main(int argc, char **argv) {
  struct peer p = {.library = "baidu", .begin = begin, .run = run, .after_run = after_run, .end = end};
  mpi_start(&p, &argc, &argv);
  struct options o = default_options();
  for (int i = 1; i < argc; i++) {
    if (!strcmp(argv[i], "--in-place")) in_place = 1;
    else if (!common_option(&o, argc, argv, &i)) fail("unknown option", argv[i]);
  }
  p.config = in_place ? "in-place" : "original";
  serve(&p, &o, measure);
  mpi_finish();
  return 0;
}
