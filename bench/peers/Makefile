# Builds the benchmark programs for `arbench vs` into bin/peers at the repository root.
#
#   make                      install Open MPI 5, MPICH 5 and PyTorch from conda-forge with micromamba, and build.
#                             Without micromamba, this is the same as the next line.
#   make MICROMAMBA=          install Debian's or Ubuntu's Open MPI and MPICH, and build
#   make build                build only, for the system's Open MPI and (if found) MPICH
#   make MPI="PREFIX ..."     install nothing and build for the MPI installations in these prefixes
#   make build PYTORCH=PREFIX also build Gloo, for the PyTorch in PREFIX/include and PREFIX/lib
#   make nccl                 build only the program for NCCL, which needs neither MPI nor CUDA to build
#   make clean
#
# Each MPI installation yields a program mpi.NAME and a launcher mpiexec.NAME, where NAME is the
# last element of its prefix.

BIN      ?= ../../bin/peers
OPT      ?= -O3 -march=native
CFLAGS   ?= $(OPT) -std=gnu11 -Wall -Wextra
CXXFLAGS ?= $(OPT) -std=gnu++20 -Wall -Wextra

MICROMAMBA ?= $(shell command -v micromamba)
CONDA      := $(abspath ../../.cache/tools)

SYSTEM_MPI = openmpi $(if $(shell command -v mpicc.mpich),mpich)
PROGRAMS = $(BIN)/nccl $(BIN)/yield.so $(BIN)/reno.so $(if $(PYTORCH),$(BIN)/gloo)

.PHONY: all build nccl clean
ifdef MPI
all: build
else ifneq ($(MICROMAMBA),)
all:
	../../.ci/setup peers pytorch
	@$(MAKE) --no-print-directory build MPI="$(CONDA)/peers/openmpi $(CONDA)/peers/mpich" PYTORCH=$(CONDA)/pytorch
else
all:
	../../.ci/setup system_peers
	@echo "bench/peers: using the distribution's MPI packages, which may be old; with micromamba, this installs version 5 and Gloo"
	@$(MAKE) --no-print-directory build
endif

# $(call mpi,NAME,MPICC,MPIEXEC) builds for one installation. The variables override the compiler
# recorded in mpicc, which a binary distribution may not include.
define mpi
	for p in mpi baidu; do \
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

nccl: $(BIN)/nccl $(BIN)/reno.so

# These are often copied to another machine, and no timed code of theirs gains from the CPU's features.
$(BIN)/nccl $(BIN)/reno.so: OPT = -O2

$(BIN)/nccl: nccl.c gpu.h protocol.h | $(BIN)
	$(CC) $(CFLAGS) -o $@ $< -lm -ldl

$(BIN):
	mkdir -p $@

# gloo.cc explains the empty headers.
EMPTY_HEADERS = $(patsubst %,$(BIN)/include/gloo/%.h,algorithm common/error context rendezvous/store transport/device)

$(EMPTY_HEADERS):
	mkdir -p $(@D)
	touch $@

$(BIN)/gloo: gloo.cc protocol.h $(EMPTY_HEADERS) $(PYTORCH)/lib/libtorch_cpu.so
	$(CXX) $(CXXFLAGS) -I$(BIN)/include -isystem $(PYTORCH)/include -isystem $(PYTORCH)/include/torch/csrc/api/include \
	  -o $@ $< -L$(PYTORCH)/lib $(RPATH)$(abspath $(PYTORCH))/lib -ltorch_cpu -lc10 -lpthread

$(BIN)/%.so: %.c | $(BIN)
	$(CC) $(CFLAGS) -shared -fPIC -o $@ $< -ldl

clean:
	rm -rf $(PROGRAMS) $(BIN)/gloo $(BIN)/include $(BIN)/mpi.* $(BIN)/baidu.* $(BIN)/mpiexec.*
