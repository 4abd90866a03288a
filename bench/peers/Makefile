# Builds the benchmark programs for `arbench vs` into bin/peers at the repository root, installing
# missing Debian/Ubuntu packages first.
#
#   make            install dependencies and build
#   make build      build only
#   make clean
#
# MPICH is optional: its programs are skipped if mpicc.mpich is not found.

BIN      ?= ../../bin/peers
OPT      ?= -O3 -march=native
CFLAGS   ?= $(OPT) -std=gnu11 -Wall -Wextra
# Gloo's old headers compare signed with unsigned, hence no -Wextra here.
CXXFLAGS ?= $(OPT) -std=gnu++17

PACKAGES := make g++ openmpi-bin libopenmpi-dev mpich libmpich-dev libgloo-dev

PROGRAMS  = $(BIN)/machine $(BIN)/mpi.openmpi $(BIN)/baidu.openmpi $(BIN)/gloo
PROGRAMS += $(if $(shell command -v mpicc.mpich),$(BIN)/mpi.mpich $(BIN)/yield.so)

.PHONY: all deps build clean
all: deps
	@$(MAKE) --no-print-directory build

deps:
	@missing=; \
	for p in $(PACKAGES); do \
	  dpkg-query -W -f '$${Status}' $$p 2>/dev/null | grep -q 'ok installed' || missing="$$missing $$p"; \
	done; \
	test -z "$$missing" && exit 0; \
	if ! command -v apt-get >/dev/null; then \
	  echo "bench/peers: apt-get not found. Install Open MPI, Gloo and optionally MPICH, then run: make build" >&2; exit 1; \
	fi; \
	sudo=; \
	if [ "$$(id -u)" != 0 ]; then \
	  sudo="sudo"; \
	  command -v sudo >/dev/null || { echo "bench/peers: not root and no sudo. As root: apt-get install -y$$missing" >&2; exit 1; }; \
	fi; \
	echo "bench/peers: installing$$missing"; \
	$$sudo apt-get update -qq; \
	$$sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$missing >/dev/null || \
	  { echo "bench/peers: could not install. As root: apt-get install -y$$missing" >&2; exit 1; }

build: $(PROGRAMS)

$(BIN):
	mkdir -p $@

$(BIN)/%.openmpi: %.c mpi_peer.h protocol.h | $(BIN)
	mpicc.openmpi $(CFLAGS) -o $@ $< -lm

$(BIN)/%.mpich: %.c mpi_peer.h protocol.h | $(BIN)
	mpicc.mpich $(CFLAGS) -o $@ $< -lm

$(BIN)/machine: machine.c protocol.h | $(BIN)
	$(CC) $(CFLAGS) -o $@ $< -lm -lpthread

$(BIN)/gloo: gloo.cc protocol.h | $(BIN)
	$(CXX) $(CXXFLAGS) -o $@ $< -lgloo -lpthread -lm

$(BIN)/%.so: %.c | $(BIN)
	$(CC) $(CFLAGS) -shared -fPIC -o $@ $< -ldl

clean:
	rm -f $(PROGRAMS)
