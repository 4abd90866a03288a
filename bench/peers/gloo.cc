/*
 * Benchmarks Gloo's AllReduce, AllGather and Broadcast over TCP; see protocol.h.
 *
 * Additional options:
 *   --alg NAME     new_ring, new_bcube            gloo::allreduce (used by PyTorch)
 *                  ring, ring_chunked,
 *                  halving_doubling, bcube        the older algorithm classes (float32)
 *                  AllReduce only; the other collectives have one algorithm each
 *   --np P         launch P local ranks (default 2) with a temporary file store
 *   --rank R --size P --store DIR
 *                  run as one rank under an external launcher (or set RANK, WORLD_SIZE and
 *                  GLOO_STORE); DIR must be empty and shared
 *   --address IP   address advertised to the other ranks (default 127.0.0.1)
 *
 * Option and algorithm objects are created once per size, outside the timed region, which is the
 * fastest way to use Gloo. The reduction kernels are header templates and are compiled with
 * -O3 -march=native; the library itself is the distribution's build.
 */
#include "protocol.h"

#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <exception>
#include <filesystem>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include <gloo/allgather.h>
#include <gloo/allreduce.h>
#include <gloo/allreduce_bcube.h>
#include <gloo/allreduce_halving_doubling.h>
#include <gloo/allreduce_ring.h>
#include <gloo/allreduce_ring_chunked.h>
#include <gloo/barrier.h>
#include <gloo/broadcast.h>
#include <gloo/config.h>
#include <gloo/math.h>
#include <gloo/rendezvous/context.h>
#include <gloo/rendezvous/file_store.h>
#include <gloo/transport/tcp/device.h>

namespace {

std::string algorithm = "new_ring";
std::string address = "127.0.0.1";
std::shared_ptr<gloo::Context> context;
std::function<void()> run;          // the collective, for the current buffer
std::unique_ptr<gloo::BarrierOptions> barrier_options;

enum Tag : uint32_t { kCollective = 1, kCombine = 2, kBarrier = 3 };

void sum(void *c, const void *a, const void *b, size_t n) { gloo::sum<float>(c, a, b, n); }

// Gloo has no bfloat16 type but accepts a custom reduction function.
void sum_bf16(void *c, const void *a, const void *b, size_t n) {
  add_bf16(static_cast<uint16_t *>(c), static_cast<const uint16_t *>(a), static_cast<const uint16_t *>(b), n);
}

template <typename T> std::function<void()> new_style(gloo::AllreduceOptions::Algorithm kind, const job &j, gloo::AllreduceOptions::Func add) {
  auto options = std::make_shared<gloo::AllreduceOptions>(context);
  options->setAlgorithm(kind);
  options->setOutput(static_cast<T *>(j.out), j.count);
  options->setReduceFunction(add);
  options->setTag(kCollective);
  return [options] { gloo::allreduce(*options); };
}

std::function<void()> new_style(gloo::AllreduceOptions::Algorithm kind, const job &j) {
  return j.element == FLOAT32 ? new_style<float>(kind, j, sum) : new_style<uint16_t>(kind, j, sum_bf16);
}

template <template <typename> class Algorithm> std::function<void()> old_style(const job &j) {
  if (j.element != FLOAT32) fail("algorithm supports only float32", algorithm.c_str());
  auto a = std::make_shared<Algorithm<float>>(context, std::vector<float *>{static_cast<float *>(j.out)}, static_cast<int>(j.count));
  return [a] { a->run(); };
}

std::function<void()> allreduce(const job &j) {
  if (algorithm == "new_ring") return new_style(gloo::AllreduceOptions::Algorithm::RING, j);
  if (algorithm == "new_bcube") return new_style(gloo::AllreduceOptions::Algorithm::BCUBE, j);
  if (algorithm == "ring") return old_style<gloo::AllreduceRing>(j);
  if (algorithm == "ring_chunked") return old_style<gloo::AllreduceRingChunked>(j);
  if (algorithm == "halving_doubling") return old_style<gloo::AllreduceHalvingDoubling>(j);
  if (algorithm == "bcube") return old_style<gloo::AllreduceBcube>(j);
  fail("unknown algorithm", algorithm.c_str());
  return nullptr;
}

std::function<void()> allgather(const job &j) {
  auto options = std::make_shared<gloo::AllgatherOptions>(context);
  options->setInput(static_cast<char *>(j.in), j.block * j.width);
  options->setOutput(static_cast<char *>(j.out), j.block * j.width * context->size);
  options->setTag(kCollective);
  return [options] { gloo::allgather(*options); };
}

std::function<void()> broadcast(const job &j) {
  auto options = std::make_shared<gloo::BroadcastOptions>(context);
  options->setOutput(static_cast<char *>(j.out), j.count * j.width);
  options->setRoot(0);
  options->setTag(kCollective);
  return [options] { gloo::broadcast(*options); };
}

void begin(peer *, const job *j) {
  switch (j->operation) {
  case ALLREDUCE: run = allreduce(*j); break;
  case ALLGATHER: run = allgather(*j); break;
  case BROADCAST: run = broadcast(*j); break;
  default: fail("operation is not supported for Gloo", operation_names[j->operation]);
  }
}

void *perform(peer *, const job *j) {
  run();
  return j->out;
}

void barrier(peer *) { gloo::barrier(*barrier_options); }

void end(peer *p) {
  barrier(p);
  run = nullptr;
}

void combine(peer *, double *v, int n, enum combine how) {
  gloo::AllreduceOptions options(context);
  options.setOutput(v, static_cast<size_t>(n));
  if (how == COMBINE_MAX) options.setReduceFunction([](void *c, const void *a, const void *b, size_t k) { gloo::max<double>(c, a, b, k); });
  else options.setReduceFunction([](void *c, const void *a, const void *b, size_t k) { gloo::sum<double>(c, a, b, k); });
  options.setTag(kCombine);
  gloo::allreduce(options);
}

int run_rank(int rank, int size, const std::string &store_dir, bool own_store, const options &o) {
  bind_rank(rank);
  try {
    gloo::transport::tcp::attr at(address.c_str());
    auto device = gloo::transport::tcp::CreateDevice(at);
    gloo::rendezvous::FileStore store(store_dir);
    auto c = std::make_shared<gloo::rendezvous::Context>(rank, size);
    c->setTimeout(std::chrono::seconds(120));
    c->connectFullMesh(store, device);
    context = c;
    barrier_options = std::make_unique<gloo::BarrierOptions>(context);
    barrier_options->setTag(kBarrier);
    barrier(nullptr); // all ranks are connected, so the store can be removed
    if (own_store && rank == 0) {
      std::error_code ignored;
      std::filesystem::remove_all(store_dir, ignored);
    }

    char version[32];
    snprintf(version, sizeof version, "Gloo %d.%d.%d", GLOO_VERSION_MAJOR, GLOO_VERSION_MINOR, GLOO_VERSION_PATCH);
    peer p{};
    p.version = version;
    p.library = "gloo";
    p.config = algorithm.c_str();
    p.rank = rank;
    p.size = size;
    p.begin = begin;
    p.run = perform;
    p.end = end;
    p.barrier = barrier;
    p.combine = combine;
    serve(&p, &o);
    barrier(&p);
  } catch (const std::exception &e) {
    fprintf(stderr, "gloo rank %d of %d: %s\n", rank, size, e.what());
    fflush(nullptr);
    _exit(1);
  }
  // Skip connection teardown, which can block on a peer.
  fflush(nullptr);
  _exit(0);
}

volatile sig_atomic_t interrupted;
void interrupt(int) { interrupted = 1; }

// Launches the ranks and waits for them. The first failure kills the rest.
int run_launcher(int np, const options &o) {
  char dir[] = "/tmp/gloo_peer.XXXXXX";
  if (!mkdtemp(dir)) fail("cannot create a temporary directory", dir);
  std::vector<pid_t> ranks;
  for (int rank = 0; rank < np; rank++) {
    pid_t pid = fork();
    if (pid == 0) {
      die_with_parent();
      run_rank(rank, np, dir, true, o);
    }
    if (pid > 0) ranks.push_back(pid);
  }
  bool failed = ranks.size() != static_cast<size_t>(np);
  struct sigaction act {};
  act.sa_handler = interrupt;
  sigaction(SIGTERM, &act, nullptr);
  sigaction(SIGINT, &act, nullptr);
  while (!ranks.empty()) {
    if (failed || interrupted)
      for (pid_t r : ranks) kill(r, SIGKILL);
    int status = 0;
    pid_t pid = wait(&status);
    if (pid < 0) {
      if (errno == EINTR) continue;
      break;
    }
    ranks.erase(std::remove(ranks.begin(), ranks.end(), pid), ranks.end());
    if (status != 0) failed = true;
  }
  std::error_code ignored;
  std::filesystem::remove_all(dir, ignored);
  return failed || interrupted ? 1 : 0;
}

const char *env(const char *name, const char *otherwise) {
  const char *v = getenv(name);
  return v && *v ? v : otherwise;
}

} // namespace

int main(int argc, char **argv) {
  options o = default_options();
  int np = 2;
  int rank = atoi(env("RANK", "-1")), size = atoi(env("WORLD_SIZE", "0"));
  std::string store = env("GLOO_STORE", "");
  for (int i = 1; i < argc; i++) {
    std::string a = argv[i];
    const char *next = i + 1 < argc ? argv[i + 1] : "";
    if (a == "--alg") algorithm = next, i++;
    else if (a == "--np") np = atoi(next), rank = -1, i++;
    else if (a == "--rank") rank = atoi(next), i++;
    else if (a == "--size") size = atoi(next), i++;
    else if (a == "--store") store = next, i++;
    else if (a == "--address") address = next, i++;
    else if (!common_option(&o, argc, argv, &i)) fail("unknown option", argv[i]);
  }
  if (rank < 0) {
    if (np < 1) fail("--np must be positive", nullptr);
    return run_launcher(np, o);
  }
  if (rank >= size || store.empty()) fail("running as a single rank requires --rank, --size and --store", nullptr);
  return run_rank(rank, size, store, false, o);
}
