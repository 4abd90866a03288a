/*
 * Estimates a lower bound on the AllReduce time on this machine. It uses the primitives available
 * to every library, without argument checks, stragglers or user buffers. The gap between this bound
 * and a library's time is the library's overhead.
 *
 * Shared memory: one cache-line transfer between two CPUs (or context switches if the CPUs are
 * oversubscribed), plus the time to read every rank's buffer and write the sum to all of them.
 *
 * TCP: the time for two busy-polling threads to exchange and sum the same volume over loopback. The
 * bound is the faster of recursive doubling (the full array, log2 P times) and the
 * bandwidth-optimal volume (2(P-1)/P of the array), scaled by the ranks per CPU if oversubscribed.
 *
 *   machine --np P --transport shm|tcp [options of protocol.h] SIZE ...
 */
#include "protocol.h"
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <sched.h>
#include <sys/socket.h>
#include <unistd.h>

enum { MAX_RANKS = 16, TILE = 16 << 10, IO_SIZE = 256 << 10, ROUNDS = 20000, MAX_SAMPLES = 100000, SHORT = 32 << 10 };

struct line {
  _Alignas(128) volatile uint64_t word;
};

static int cores, tcp, ranks = 2;

static void pin_to_cpu(int cpu) {
  cpu_set_t set;
  CPU_ZERO(&set);
  CPU_SET(cpu, &set);
  sched_setaffinity(0, sizeof set, &set); /* best effort; failure only adds noise */
}

static void add(float *to, const float *from, size_t n) {
#pragma GCC ivdep
  for (size_t i = 0; i < n; i++) to[i] += from[i];
}

/* ---- synchronized workers ---- */

struct pool {
  int workers;
  double budget; /* seconds */
  void (*work)(int worker, void *arg);
  void *arg;
  struct line begun[MAX_RANKS], ended[MAX_RANKS];
  volatile int stop;
  int n;
  double us[MAX_SAMPLES];
};

struct worker_arg {
  struct pool *pool;
  int worker;
};

static void spin_barrier(struct line *words, int worker, int workers, uint64_t round) {
  __atomic_store_n(&words[worker].word, round, __ATOMIC_RELEASE);
  for (int i = 0; i < workers; i++)
    while (__atomic_load_n(&words[i].word, __ATOMIC_ACQUIRE) < round);
}

static void *worker_main(void *arg) {
  struct worker_arg *m = (struct worker_arg *)arg;
  struct pool *t = m->pool;
  pin_to_cpu(m->worker % cores);
  double first = now_us();
  for (uint64_t round = 1;; round++) {
    spin_barrier(t->begun, m->worker, t->workers, round);
    if (t->stop) return NULL;
    double begin = now_us();
    t->work(m->worker, t->arg);
    spin_barrier(t->ended, m->worker, t->workers, round);
    if (m->worker == 0) {
      double end = now_us();
      if (round > 2) t->us[t->n++] = end - begin; /* skip two warm-up rounds */
      t->stop = t->n >= MIN_ITERS && (t->n == MAX_SAMPLES || end - first > t->budget * 1e6);
    }
  }
}

/* Returns the median time of the slowest worker and stores the sample count in *n. */
static double time_workers(int workers, double budget, void (*work)(int, void *), void *arg, int *n) {
  struct pool *t = (struct pool *)aligned_alloc(128, (sizeof *t + 127) / 128 * 128);
  memset(t, 0, sizeof *t);
  t->workers = workers, t->budget = budget, t->work = work, t->arg = arg;
  pthread_t threads[MAX_RANKS];
  struct worker_arg args[MAX_RANKS];
  for (int i = 0; i < workers; i++) {
    args[i].pool = t, args[i].worker = i;
    if (pthread_create(&threads[i], NULL, worker_main, &args[i])) fail("cannot start a thread", NULL);
  }
  for (int i = 0; i < workers; i++) pthread_join(threads[i], NULL);
  double us = median(t->us, t->n);
  *n = t->n;
  free(t);
  return us;
}

/* ---- ping-pong latency ---- */

struct ping_pong {
  struct line flag[2];
  int cross_cpu;
  double us;
};

static void run_ping_pong(struct ping_pong *t, int side) {
  pin_to_cpu(t->cross_cpu ? side : 0);
  double begin = now_us();
  for (uint64_t i = 1; i <= ROUNDS; i++) {
    if (side == 0) __atomic_store_n(&t->flag[0].word, i, __ATOMIC_RELEASE);
    while (__atomic_load_n(&t->flag[!side].word, __ATOMIC_ACQUIRE) < i)
      if (!t->cross_cpu) sched_yield();
    if (side == 1) __atomic_store_n(&t->flag[1].word, i, __ATOMIC_RELEASE);
  }
  if (side == 0) t->us = (now_us() - begin) / (2 * ROUNDS);
}

static void *ping_pong_thread(void *arg) {
  run_ping_pong((struct ping_pong *)arg, 1);
  return NULL;
}

/* Returns the one-way latency between two threads on the same CPU or on different CPUs. */
static double handoff_latency(int cross_cpu) {
  static struct ping_pong t;
  memset(&t, 0, sizeof t);
  t.cross_cpu = cross_cpu && cores > 1;
  pthread_t other;
  if (pthread_create(&other, NULL, ping_pong_thread, &t)) fail("cannot start a thread", NULL);
  run_ping_pong(&t, 0);
  pthread_join(other, NULL);
  return t.us;
}

/* ---- memory ---- */

struct arrays {
  float *of[MAX_RANKS];
  size_t count;
  int workers;
};

static void sum_in_place(int worker, void *arg) {
  struct arrays *a = (struct arrays *)arg;
  size_t lo = a->count * (size_t)worker / (size_t)a->workers & ~(size_t)15;
  size_t hi = worker + 1 == a->workers ? a->count : a->count * (size_t)(worker + 1) / (size_t)a->workers & ~(size_t)15;
  for (size_t at = lo; at < hi; at += TILE / 4) {
    size_t n = hi - at < TILE / 4 ? hi - at : TILE / 4;
    for (int r = 1; r < ranks; r++) add(a->of[0] + at, a->of[r] + at, n);
    for (int r = 1; r < ranks; r++) memcpy(a->of[r] + at, a->of[0] + at, n * 4);
  }
}

static double in_memory(size_t bytes, double budget, int *n) {
  struct arrays a = {.count = bytes / 4, .workers = ranks < cores ? ranks : cores};
  for (int r = 0; r < ranks; r++) a.of[r] = (float *)alloc_bytes(bytes, 1);
  double us = time_workers(a.workers, budget, sum_in_place, &a, n);
  for (int r = 0; r < ranks; r++) free(a.of[r]);
  double wait = ranks <= cores ? handoff_latency(1) : handoff_latency(0) * ((ranks + cores - 1) / cores - 1);
  return bytes <= 4096 ? wait : wait + us; /* small sums take negligible time */
}

/* ---- sockets ---- */

struct wire {
  int out[2], in[2]; /* by worker */
  size_t bytes, add;
  char *from[2], *to[2];
};

static void connect_both(int *out, int *in) {
  struct sockaddr_in addr = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  socklen_t size = sizeof addr;
  int one = 1, l = socket(AF_INET, SOCK_STREAM, 0);
  if (l < 0 || bind(l, (struct sockaddr *)&addr, size) || listen(l, 1) || getsockname(l, (struct sockaddr *)&addr, &size)) fail("listen", strerror(errno));
  *out = socket(AF_INET, SOCK_STREAM, 0);
  if (*out < 0 || connect(*out, (struct sockaddr *)&addr, size) || (*in = accept(l, NULL, NULL)) < 0) fail("connect", strerror(errno));
  close(l);
  for (int i = 0; i < 2; i++) {
    int fd = i ? *in : *out;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, "reno", 4); /* as Ringo does within a host */
  }
}

static void exchange(int worker, void *arg) {
  struct wire *w = (struct wire *)arg;
  for (size_t sent = 0, got = 0; sent < w->bytes || got < w->bytes;) {
    size_t more = w->bytes - sent < IO_SIZE ? w->bytes - sent : IO_SIZE;
    ssize_t n = more ? send(w->out[worker], w->from[worker], more, MSG_DONTWAIT | MSG_NOSIGNAL) : 0;
    if (n > 0) sent += (size_t)n;
    more = w->bytes - got < IO_SIZE ? w->bytes - got : IO_SIZE;
    n = more ? recv(w->in[worker], w->to[worker], more, MSG_DONTWAIT) : 0;
    if (n > 0) {
      if (got < w->add) add((float *)w->from[worker], (float *)w->to[worker], (size_t)n / 4);
      got += (size_t)n;
    }
  }
}

/* Two workers each send and receive `bytes` bytes and sum the first `adds` of them. Short messages
   share one connection so that ACKs piggyback on data. */
static double over_loopback(size_t bytes, size_t adds, double budget, int *n) {
  struct wire w = {.bytes = bytes, .add = adds};
  connect_both(&w.out[0], &w.in[1]);
  connect_both(&w.out[1], &w.in[0]);
  int second[2] = {w.out[1], w.in[0]};
  if (bytes <= SHORT) w.out[1] = w.in[1], w.in[0] = w.out[0];
  for (int i = 0; i < 2; i++) w.from[i] = (char *)alloc_bytes(IO_SIZE, 1), w.to[i] = (char *)alloc_bytes(IO_SIZE, 1);
  double us = time_workers(2, budget, exchange, &w, n);
  close(w.out[0]), close(w.in[1]), close(second[0]), close(second[1]);
  for (int i = 0; i < 2; i++) free(w.from[i]), free(w.to[i]);
  return us;
}

static double over_tcp(size_t bytes, double budget, int *n) {
  int rounds = 0;
  while (1 << rounds < ranks) rounds++;
  size_t part = bytes / 4 / (size_t)ranks * (size_t)(ranks - 1) * 4;
  double whole = over_loopback(bytes, bytes, budget / 2, n) * rounds;
  double parts = part ? over_loopback(2 * part, part, budget / 2, n) : whole;
  double best = whole < parts ? whole : parts;
  return ranks > cores ? best * ranks / cores : best;
}

static struct result lower_bound(struct peer *p, const struct options *o, enum operation op, size_t bytes) {
  (void)p;
  if (op != ALLREDUCE || o->element != FLOAT32) fail("only float32 allreduce is supported", NULL);
  int n = 0;
  double us = tcp ? over_tcp(bytes, o->budget, &n) : in_memory(bytes, o->budget, &n);
  return (struct result){.iters = n, .min = us, .median = us, .p99 = us, .mean = us};
}

int main(int argc, char **argv) {
  struct options o = default_options();
  for (int i = 1; i < argc; i++) {
    const char *next = i + 1 < argc ? argv[i + 1] : "";
    if (!strcmp(argv[i], "--np")) ranks = atoi(next), i++;
    else if (!strcmp(argv[i], "--transport")) tcp = !strcmp(next, "tcp"), i++;
    else if (!common_option(&o, argc, argv, &i)) fail("unknown option", argv[i]);
  }
  if (ranks < 2 || ranks > MAX_RANKS) fail("--np must be between 2 and 16", NULL);
  cores = (int)sysconf(_SC_NPROCESSORS_ONLN);
  if (cores > MAX_RANKS) cores = MAX_RANKS;
  struct peer p = {.library = "machine", .config = "limit", .version = "", .size = ranks};
  serve(&p, &o, lower_bound);
  return 0;
}
