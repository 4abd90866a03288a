# Builds the benchmark programs for `arbench vs` into bin/peers at the repository root.
#
#   make                      install Open MPI 5 and MPICH 5 from conda-forge with micromamba, and build.
#                             Without micromamba, this is the same as the next line.
#   make MICROMAMBA=          install Debian's or Ubuntu's Open MPI, MPICH and Gloo, and build
#   make build                build only, for the system's Open MPI, Gloo and (if found) MPICH
#   make MPI="PREFIX ..."     install nothing and build for the MPI installations in these prefixes
#   make clean
#
# Each MPI installation yields a program mpi.NAME and a launcher mpiexec.NAME, where NAME is the
# last element of its prefix.

BIN      ?= ../../bin/peers
OPT      ?= -O3 -march=native
CFLAGS   ?= $(OPT) -std=gnu11 -Wall -Wextra
# Gloo's old headers compare signed with unsigned, hence no -Wextra here.
CXXFLAGS ?= $(OPT) -std=gnu++17

MICROMAMBA ?= $(shell command -v micromamba)
CONDA      := $(abspath ../../.cache/tools/peers)

SYSTEM_MPI = openmpi $(if $(shell command -v mpicc.mpich),mpich)
PROGRAMS = $(BIN)/yield.so $(BIN)/reno.so $(if $(MPI),,$(BIN)/gloo)

.PHONY: all build clean
ifdef MPI
all: build
else ifneq ($(MICROMAMBA),)
all:
	../../.ci/setup peers
	@$(MAKE) --no-print-directory build MPI="$(CONDA)/openmpi $(CONDA)/mpich"
else
all:
	../../.ci/setup system_peers
	@echo "bench/peers: using the distribution's MPI packages, which may be old; with micromamba, this installs version 5"
	@$(MAKE) --no-print-directory build
endif

# $(call mpi,NAME,MPICC,MPIEXEC) builds for one installation. The variables override the compiler
# recorded in mpicc, which a binary distribution may not include.
define mpi
	for p in mpi baidu nccl; do \
	  OMPI_CC="$(CC)" MPICH_CC="$(CC)" $2 $(CFLAGS) -o $(BIN)/$$p.$1 $$p.c $(LDLIBS) -lm -ldl || exit 1; \
	done
	printf '#!/bin/sh\nPATH="%s:$$PATH" exec "%s" "$$@"\n' $(dir $3) $3 >$(BIN)/mpiexec.$1
	chmod +x $(BIN)/mpiexec.$1

endef
RPATH = -Wl,--allow-shlib-undefined,-rpath,

build: $(PROGRAMS)
ifdef MPI
	$(foreach p,$(abspath $(MPI)),$(call mpi,$(notdir $p),$p/bin/mpicc $(RPATH)$p/lib,$p/bin/mpiexec))
else
	$(foreach n,$(SYSTEM_MPI),$(call mpi,$n,mpicc.$n,$(shell command -v mpiexec.$n)))
endif

$(BIN):
	mkdir -p $@

$(BIN)/gloo: gloo.cc protocol.h | $(BIN)
	$(CXX) $(CXXFLAGS) -o $@ $< -lgloo -lpthread -lm

$(BIN)/%.so: %.c | $(BIN)
	$(CC) $(CFLAGS) -shared -fPIC -o $@ $< -ldl

clean:
	rm -f $(PROGRAMS) $(BIN)/mpi.* $(BIN)/baidu.* $(BIN)/nccl.* $(BIN)/mpiexec.*
