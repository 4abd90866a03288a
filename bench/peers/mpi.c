/*
 * Benchmarks MPI; see protocol.h. Select the transport and algorithm with the MPI implementation's
 * own settings.
 *
 * Additional options:
 *   --alloc-mem   allocate the buffers with MPI_Alloc_mem
 *   --buckets N   divide the operation allreduce into N concurrent calls, each on a communicator of its own
 *   --gpu         pass GPU buffers to a CUDA-aware MPI
 *   --gpu-staged  use GPU buffers, and copy them to and from pinned host memory in each timed call
 *   --version     print the implementation's version; needs no launcher
 *
 * If the implementation lacks bfloat16, the sum is a user-defined operator (an auto-vectorized
 * loop), which bypasses the implementation's own reduction kernels.
 */
#include "gpu.h"
#include "mpi_peer.h"

#define WORLD MPI_COMM_WORLD

static MPI_Datatype type;
static MPI_Op sum, user_sum;
static int staged;
static void *pinned;
static MPI_Comm second = MPI_COMM_NULL;          /* of TWOGROUPS */
static MPI_Request listener = MPI_REQUEST_NULL; /* of LISTENER */

enum { MAX_BUCKETS = 64 };
static int buckets = 1;
static MPI_Comm bucket_comms[MAX_BUCKETS]; /* MPICH spreads communicators over its VCIs, each with its own connections */

static void add_vectorized(void *in, void *to, int *n, MPI_Datatype *t) {
  (void)t;
  add_bf16(to, to, in, (size_t)*n);
}

/* The operator of USEROP. It is scalar like its Go counterpart, so that the benchmark compares
   libraries rather than compilers. The empty asm statement prevents vectorization. */
static void add_scalar(void *in, void *to, int *n, MPI_Datatype *t) {
  int count = *n, single = *t == MPI_FLOAT;
  for (int i = 0; i < count; i++) {
    if (single) ((float *)to)[i] += ((float *)in)[i];
    else add_bf16((uint16_t *)to + i, (uint16_t *)to + i, (uint16_t *)in + i, 1);
    __asm__ volatile("" ::: "memory");
  }
}

static void choose(enum element e) {
  type = MPI_FLOAT;
  sum = MPI_SUM;
  MPI_Op_create(add_scalar, 1, &user_sum);
  if (e != BFLOAT16) return;
#ifdef MPIX_BFLOAT16
  type = MPIX_BFLOAT16;
  if (type != MPI_DATATYPE_NULL) return;
#endif
  type = MPI_UINT16_T;
  MPI_Op_create(add_vectorized, 1, &sum);
}

static void *alloc_mem(size_t bytes) {
  void *p;
  MPI_Alloc_mem((MPI_Aint)bytes, MPI_INFO_NULL, &p);
  return p;
}

static void begin(struct peer *p, const struct job *j) {
  if (j->count > INT_MAX) fail("element count exceeds INT_MAX", NULL);
  if (p->gpu) gpu_begin(j);
  if (staged) CUDA(cuMemHostRegister_v2, pinned = j->out, j->count * j->width, 0);

  int partner = p->rank ^ 1;
  if (j->operation == TWOGROUPS) MPI_Comm_dup(WORLD, &second);
  if (j->operation == LISTENER && partner < p->size) MPI_Irecv(NULL, 0, MPI_BYTE, partner, LISTENER_TAG, WORLD, &listener);
}

static void end(struct peer *p) {
  if (second != MPI_COMM_NULL) MPI_Comm_free(&second);
  if (listener != MPI_REQUEST_NULL) {
    MPI_Cancel(&listener);
    MPI_Wait(&listener, MPI_STATUS_IGNORE);
  }

  if (staged) CUDA(cuMemHostUnregister, pinned);
  if (p->gpu) gpu_end();
}

static void *run_on_gpu(struct peer *p, const struct job *j) {
  (void)p;
  MPI_Allreduce(MPI_IN_PLACE, staged ? gpu_download(j, 0, gpu.data) : gpu.data, (int)j->count, type, sum, WORLD);
  if (staged) GPU_COPY(HtoD, gpu.data, j->out, j->count * j->width);
  return gpu.data;
}

/* Sends n elements within each pair of ranks, from the rank whose parity is sender. */
static void transfer(const struct peer *p, const struct job *j, int sender, int n) {
  int partner = p->rank ^ 1;
  if (partner == p->size) return;
  if (p->rank % 2 == sender) MPI_Send(j->in, n, type, partner, 0, WORLD);
  else MPI_Recv(j->out, n, type, partner, 0, WORLD, MPI_STATUS_IGNORE);
}

static void scale(const struct job *j) {
  float *single = j->in;
  uint16_t *half = j->in;
  if (j->element == FLOAT32) for (size_t i = 0; i < j->count; i++) single[i] *= SCALE;
  else for (size_t i = 0; i < j->count; i++) half[i] = to_bf16(from_bf16(half[i]) * SCALE);
}

static void create_bucket_comms(void) {
  for (int i = 0; i < buckets; i++) {
    MPI_Comm_dup(WORLD, &bucket_comms[i]);
    MPI_Barrier(bucket_comms[i]); /* MPICH can hang if several VCIs connect at once */
  }
}

static void allreduce_buckets(const struct job *j) {
  MPI_Request requests[MAX_BUCKETS];
  for (int i = 0; i < buckets; i++) {
    size_t from = j->count * i / buckets, to = j->count * (i + 1) / buckets;
    MPI_Iallreduce(MPI_IN_PLACE, (char *)j->out + from * j->width, (int)(to - from), type, sum, bucket_comms[i], &requests[i]);
  }
  MPI_Status statuses[MAX_BUCKETS];
  MPI_Waitall(buckets, requests, statuses);
}

static void *run(struct peer *p, const struct job *j) {
  MPI_Request requests[MAX_TENSORS];
  char *in = j->in, *out = j->out;
  int n = (int)j->count, own = j->counts[p->rank];
  switch (j->operation) {
  case ALLREDUCE:
    if (buckets > 1) allreduce_buckets(j);
    else MPI_Allreduce(MPI_IN_PLACE, out, n, type, sum, WORLD);
    break;
  case FUSED: MPI_Allreduce(MPI_IN_PLACE, out, n, type, sum, WORLD); break;
  case REDUCE: MPI_Reduce(in, out, n, type, sum, j->root, WORLD); break;
  case BROADCAST: MPI_Bcast(out, n, type, j->root, WORLD); break;
  case ALLGATHER: MPI_Allgather(in, own, type, out, own, type, WORLD); break;
  case ALLGATHERV: MPI_Allgatherv(in, own, type, out, j->counts, j->offsets, type, WORLD); break;
  case REDUCESCATTER: MPI_Reduce_scatter_block(in, out, own, type, sum, WORLD); break;
  case REDUCESCATTERV: MPI_Reduce_scatter(in, out, j->counts, type, sum, WORLD); break;
  case ALLTOALL: MPI_Alltoall(in, own, type, out, own, type, WORLD); break;
  case ALLTOALLV: MPI_Alltoallv(in, j->counts, j->offsets, type, out, j->recv_counts, j->recv_offsets, type, WORLD); break;
  case GATHER: MPI_Gather(in, own, type, out, own, type, j->root, WORLD); break;
  case GATHERV: MPI_Gatherv(in, own, type, out, j->counts, j->offsets, type, j->root, WORLD); break;
  case SCATTER: MPI_Scatter(in, own, type, out, own, type, j->root, WORLD); break;
  case SCATTERV: MPI_Scatterv(in, j->counts, j->offsets, type, out, own, type, j->root, WORLD); break;
  case SCAN: MPI_Scan(in, out, n, type, sum, WORLD); break;
  case BARRIER: MPI_Barrier(WORLD); break;
  case PINGPONG: case LISTENER:
    transfer(p, j, 0, n);
    transfer(p, j, 1, n);
    break;
  case STREAM:
    for (int i = 0; i < STREAM_LENGTH; i++) transfer(p, j, 0, n);
    transfer(p, j, 1, 1);
    break;
  case STARTWAIT: case INFLIGHT: case GRADIENTS:
    for (int i = 0; i < j->ntensors; out += j->tensors[i++] * j->width)
      MPI_Iallreduce(MPI_IN_PLACE, out, j->tensors[i], type, sum, WORLD, &requests[i]);
    for (int i = 0; i < j->ntensors; i++) MPI_Wait(&requests[i], MPI_STATUS_IGNORE);
    break;
  case ACROSSRECV:
    MPI_Iallreduce(MPI_IN_PLACE, out, n, type, sum, WORLD, &requests[0]);
    if (p->rank % 2 == 0) transfer(p, j, 1, 0);
    MPI_Wait(&requests[0], MPI_STATUS_IGNORE);
    if (p->rank % 2 == 1) transfer(p, j, 1, 0);
    break;
  case TWOGROUPS:
    MPI_Iallreduce(MPI_IN_PLACE, out, n / 2, type, sum, WORLD, &requests[0]);
    MPI_Iallreduce(MPI_IN_PLACE, out + n / 2 * j->width, n / 2, type, sum, second, &requests[1]);
    MPI_Wait(&requests[p->rank % 2], MPI_STATUS_IGNORE);
    MPI_Wait(&requests[1 - p->rank % 2], MPI_STATUS_IGNORE);
    break;
  case VARYING: MPI_Allreduce(MPI_IN_PLACE, out, (int)varying_length(j), type, sum, WORLD); break;
  case USEROP: MPI_Allreduce(MPI_IN_PLACE, out, n, type, user_sum, WORLD); break;
  case PRESCALED:
    scale(j);
    MPI_Allreduce(MPI_IN_PLACE, out, n, type, sum, WORLD);
    break;
  case TRAINING:
    for (int i = 0; i < j->ntensors; out += j->tensors[i++] * j->width)
      MPI_Allreduce(MPI_IN_PLACE, out, j->tensors[i], type, sum, WORLD);
    break;
  }
  return j->out;
}

int main(int argc, char **argv) {
  if (argc == 2 && !strcmp(argv[1], "--version")) return puts(mpi_version()) < 0;
  struct peer p = {.library = MPI_LIBRARY, .begin = begin, .run = run, .end = end};
  struct options o = default_options();
  for (int i = 1; i < argc; i++) {
    if (!strcmp(argv[i], "--alloc-mem")) p.alloc = alloc_mem, p.free = MPI_Free_mem;
    else if (!strcmp(argv[i], "--gpu")) p.run = run_on_gpu;
    else if (!strcmp(argv[i], "--gpu-staged")) p.run = run_on_gpu, staged = 1;
    else if (!strcmp(argv[i], "--buckets") && i + 1 < argc) buckets = atoi(argv[++i]);
    else if (!common_option(&o, argc, argv, &i)) fail("unknown option", argv[i]);
  }
  if (buckets < 1 || buckets > MAX_BUCKETS) fail("want --buckets of 1 to 64", NULL);
  if (p.run == run_on_gpu) gpu_open(&p, from_launcher("OMPI_COMM_WORLD_LOCAL_RANK"));
  mpi_start(&p, &argc, &argv);
  if (p.gpu && !staged) require_cuda_aware();
  choose(o.element);
  if (buckets > 1) create_bucket_comms();
  p.config = sum == MPI_SUM ? "default" : "user-op";
  serve(&p, &o);
  mpi_finish();
  return 0;
}
