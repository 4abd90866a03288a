/*
 * Benchmarks AllReduce, AllGather and Broadcast of PyTorch's Gloo backend; see protocol.h.
 *
 * It calls ProcessGroupGloo as torch.distributed does, but without Python, which would take seconds to start
 * each rank. Open MPI's launcher assigns the ranks, and they meet at MASTER_ADDR and MASTER_PORT.
 *
 * Additional options:
 *   --devices N   open N connections to each peer, like naming an interface N times in GLOO_SOCKET_IFNAME
 *   --buckets N   divide an AllReduce into N asynchronous calls, as DistributedDataParallel does. A call uses one
 *                 device, and each device adds two worker threads.
 */
#include "protocol.h"

#include <cerrno>
#include <chrono>
#include <exception>
#include <optional>
#include <string>
#include <system_error>
#include <vector>

// PyTorch links Gloo statically and does not install its headers, so the Makefile supplies empty ones.
// ProcessGroupGloo.hpp needs these names. This program creates none of the objects, and only passes on pointers.
namespace gloo {
struct Context {
  void setTimeout(std::chrono::milliseconds);
};
namespace transport {
class Device;
class UnboundBuffer {};
} // namespace transport
namespace rendezvous {
struct Store {
  virtual ~Store();
  virtual void set(const std::string &, const std::vector<char> &) = 0;
  virtual std::vector<char> get(const std::string &) = 0;
  virtual void wait(const std::vector<std::string> &) = 0;
  virtual void wait(const std::vector<std::string> &, const std::chrono::milliseconds &) = 0;
};
} // namespace rendezvous
} // namespace gloo

#define USE_C10D_GLOO
#include <torch/csrc/distributed/c10d/ProcessGroupGloo.hpp>
#include <torch/csrc/distributed/c10d/TCPStore.hpp>
#include <torch/headeronly/version.h>

namespace {

int devices = 1;
int buckets = 1;
c10::intrusive_ptr<c10d::Backend> group;

// Views of the current job's buffers.
at::Tensor input, output;
std::vector<std::vector<at::Tensor>> calls; // the argument of each call in an iteration

const char *required_variable(const char *name) {
  const char *value = getenv(name);
  if (!value) fail(name, "not set; start this program with arbench vs");
  return value;
}

// Returns a socket for the store, which has no authentication and would otherwise listen on all interfaces. It returns
// none if host is a name, which may resolve to loopback here and to another address on the other hosts.
std::optional<int> listen_at(const char *host, const char *port) {
  addrinfo hints{}, *address;
  hints.ai_socktype = SOCK_STREAM;
  hints.ai_flags = AI_NUMERICHOST;
  if (getaddrinfo(host, port, &hints, &address)) return std::nullopt;

  int fd = socket(address->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
  int on = 1; // arbench vs reserves the port by leaving it in TIME_WAIT
  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (bind(fd, address->ai_addr, address->ai_addrlen) || listen(fd, SOMAXCONN)) {
    throw std::system_error(errno, std::generic_category(), std::string("listen at ") + host + ", which must be an address of this host");
  }
  freeaddrinfo(address);
  return fd;
}

void create_group(int rank, int size) {
  const char *host = required_variable("MASTER_ADDR");
  const char *port = required_variable("MASTER_PORT");
  c10d::TCPStoreOptions at;
  at.port = static_cast<uint16_t>(atoi(port));
  at.isServer = rank == 0;
  at.numWorkers = size;
  if (at.isServer) at.masterListenFd = listen_at(host, port);
  auto store = c10::make_intrusive<c10d::TCPStore>(host, at);

  using Options = c10d::ProcessGroupGloo::Options;
  auto options = Options::create_default(); // reads GLOO_SOCKET_IFNAME
  for (int i = 1; i < devices; i++) {
    auto more = Options::create_default();
    options->devices.insert(options->devices.end(), more->devices.begin(), more->devices.end());
    options->threads += more->threads;
  }
  group = c10::make_intrusive<c10d::ProcessGroupGloo>(store, rank, size, options);
}

at::Tensor view(void *data, size_t count, at::ScalarType type) { return at::from_blob(data, {static_cast<int64_t>(count)}, type); }

void begin(peer *p, const job *j) {
  at::ScalarType type = j->element == FLOAT32 ? at::kFloat : at::kBFloat16;
  calls.clear();

  switch (j->operation) {
  case ALLREDUCE:
    for (const at::Tensor &bucket : view(j->out, j->count, type).chunk(buckets)) calls.push_back({bucket});
    break;
  case BROADCAST:
    calls.push_back({view(j->out, j->count, type)});
    break;
  case ALLGATHER:
    input = view(j->in, j->block, type);
    output = view(j->out, j->block * p->size, type);
    break;
  default:
    fail("operation is not supported for Gloo", operation_names[j->operation]);
  }
}

void allreduce_buckets() {
  std::vector<c10::intrusive_ptr<c10d::Work>> started;
  for (auto &tensors : calls) started.push_back(group->allreduce(tensors));
  for (auto &work : started) work->wait();
}

void broadcast_from(int root) {
  c10d::BroadcastOptions options;
  options.rootRank = root;
  group->broadcast(calls[0], options)->wait();
}

void *run(peer *, const job *j) {
  switch (j->operation) {
  case ALLGATHER: group->all_gather_single(output, input)->wait(); break;
  case BROADCAST: broadcast_from(j->root); break;
  default: allreduce_buckets();
  }
  return j->out;
}

void barrier(peer *) { group->barrier()->wait(); }

void combine_values(peer *, double *v, int n, enum combine how) {
  std::vector<at::Tensor> tensors{view(v, n, at::kDouble)};
  c10d::AllreduceOptions options;
  options.reduceOp = how == COMBINE_MAX ? c10d::ReduceOp::MAX : c10d::ReduceOp::SUM;
  group->allreduce(tensors, options)->wait();
}

options parse_options(int argc, char **argv) {
  options o = default_options();
  for (int i = 1; i < argc; i++) {
    bool has_value = i + 1 < argc;
    if (has_value && !strcmp(argv[i], "--devices")) devices = atoi(argv[++i]);
    else if (has_value && !strcmp(argv[i], "--buckets")) buckets = atoi(argv[++i]);
    else if (!common_option(&o, argc, argv, &i)) fail("unknown option", argv[i]);
  }
  if (devices < 1 || buckets < 1) fail("want --devices and --buckets of 1 or more", nullptr);
  return o;
}

} // namespace

int main(int argc, char **argv) {
  options o = parse_options(argc, argv);

  peer p{};
  p.library = "gloo";
  p.config = "default";
  p.version = "Gloo of PyTorch " TORCH_VERSION;
  p.rank = from_launcher("OMPI_COMM_WORLD_RANK");
  p.size = from_launcher("OMPI_COMM_WORLD_SIZE");
  p.begin = begin;
  p.run = run;
  p.end = barrier;
  p.barrier = barrier;
  p.combine = combine_values;

  die_with_parent();
  bind_rank(p.rank);
  try {
    create_group(p.rank, p.size);
    serve(&p, &o);
  } catch (const std::exception &e) {
    fprintf(stderr, "gloo rank %d of %d: %s\n", p.rank, p.size, e.what());
    _exit(1);
  }
  _exit(0); // skips the destructors, which can block on a peer
}
