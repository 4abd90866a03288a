# Requires Go, gcc, make and git. `make help` lists the targets.

GO        ?= go
NP        ?= 4
FUZZTIME  ?= 60s
BENCHTIME ?= 1s
TIMEOUT   ?= 20m

# Pinned tools, installed on first use. Set GOLANGCI_LINT, ACTIONLINT or GOVULNCHECK to use another
# binary.
TOOLS         := $(CURDIR)/.cache/tools
GOLANGCI_LINT ?= $(TOOLS)/v2.15.0/golangci-lint
ACTIONLINT    ?= $(TOOLS)/v1.7.12/actionlint
GOVULNCHECK   ?= $(TOOLS)/v1.10.0/govulncheck

# The modules in go.work. The kernel generator (reduce/_asm) and the modules that link Kubernetes,
# a training runtime (ADAPTERS) or a telemetry library (EXPORTERS) have their own targets.
ROOT      := github.com/ringo-ccl/ringo
ETCD      := rendezvous/etcd
MODULES   := cmd bench sim placement/inventory $(ETCD) .
ADAPTERS  := ddp/gomlx ddp/gorgonia
EXPORTERS := observe/otel observe/prometheus
WEB       := observe/view/web
E2E       := internal/test/e2e

# ALL:     all packages except the etcd store.
# NO_RACE: packages that `make check SUITE=race` skips: they are sequential or run ranks as processes.
ALL     := $(patsubst %,./%/...,$(filter-out $(ETCD),$(MODULES)))
NO_RACE := ^$(ROOT)/(allreduce/)?internal/(planner|plan/(tuner|schedule|verify|program)|net/wire|test/(archtest|e2e/.*))$$|/(sim/policy|experiment)$$

# Many short tests wait for a timeout or a process, so `make test` runs three packages per CPU, and begins
# with those that take longest.
CPUS    := $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
SLOWEST := ./allreduce ./cmd/ringo ./allreduce/allreducetest ./transport/... ./cmd/arbench ./ddp ./rendezvous

# `make test` has already run all of go vet, so the tests skip the subset that they would repeat.
GOTEST := $(GO) test -vet=off -timeout $(TIMEOUT)

# Disable VCS stamping if git rejects the checkout, as it often does in containers.
VCS := $(shell git rev-parse HEAD >/dev/null 2>&1 && echo auto || echo false)

# The etcd client and gRPC take long to compile, so most targets build the commands without them.
NO_ETCD := GOFLAGS="$(strip $(shell $(GO) env GOFLAGS) -tags=noetcd)"

# Some tests are timing-sensitive, so targets run one at a time.
.NOTPARALLEL:

# $(call in-modules,MODULES,COMMAND) runs COMMAND in each module.
in-modules = @for m in $(1); do echo "== $$m"; (cd $$m && $(2)) || exit 1; done

# $(call pinned,TOOLS) returns those of TOOLS that this file installs.
pinned = $(filter $(TOOLS)/%,$(1))

# Three targets run one of several recipes, which are defined below them as TARGET.NAME.
# $(call select,VARIABLE) expands to the recipe that VARIABLE names, or lists the choices.
select = $(or $($@.$($(1))),$(call usage,$(1)))
define usage
@echo "usage: make $@ $(1)=..." >&2
@awk -F ': ' '/^## $@\./ { sub(/.*\./, "", $$1); printf "  %-11s %s\n", $$1, $$2 }' Makefile >&2; exit 2
endef

##@ Getting started

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } \
	  /^[a-z0-9-]+:.*## / { printf "  %-15s %s\n", $$1, $$2 }' Makefile

.PHONY: run
run: ## benchmark AllReduce on NP=4 local ranks: the default, then the pipelined ring
	$(NO_ETCD) $(GO) build -buildvcs=$(VCS) -o out/ ./cmd/arbench
	@printf '\n== 1. The default on this host: shared memory on Linux\n\n'
	out/arbench -np $(NP) --plot out/busbw.png
	@printf '\n== 2. The pipelined ring, as between hosts, but over loopback TCP\n\n'
	out/arbench -np $(NP) -t tcp -a ring -b 1M -n 5 -w 2 --stages
	@printf '\nTCP reads and writes host buffers in place, so only RDMA and GPUs need register and copy.\n'
	@printf '\n== 3. A timeline of one call, in which each of 2 ranks sends 16 sub-chunks, 2 at a time\n\n'
	out/arbench -np 2 -t tcp -a ring -b 16M -e 16M --subchunk 1M --depth 2 --timeline out/pipeline.png >/dev/null
	@printf '\nWrote out/busbw.png (bandwidth) and out/pipeline.png (the stages of each sub-chunk).\n'
	@test $(NP) -le $(CPUS) || \
	  echo "Note: the $(NP) ranks outnumber the $(CPUS) CPUs, so the times include waiting for a CPU. Try: make run NP=$(CPUS)"

.PHONY: test
test: ## run gofmt, vet and the short tests; use before every commit
	@files=$$(find . -name '*.go' -not -path './.*' -not -path '*/testdata/*' -not -path '*/node_modules/*' | xargs gofmt -l) && \
	  test -z "$$files" || { echo "not formatted; run gofmt -w on:"; echo "$$files"; exit 1; }
	$(NO_ETCD) $(GO) vet $(ALL)
	@echo "== short tests only; .ci/run adds lint, long tests, the race detector, etcd, RDMA and CUDA"
	$(NO_ETCD) $(GOTEST) -short -p $$((3 * $(CPUS))) $(SLOWEST) $(ALL)

.PHONY: train
train: build ## train a language model on 2 local ranks; KILL=1 kills and replaces one
	@mkdir -p out
	cd ddp/gomlx && $(GO) build -buildvcs=$(VCS) -o ../../bin/ ./examples/charlm
	GOMLX_BACKEND=$${GOMLX_BACKEND:-go:ops_sequential} GOMAXPROCS=1 \
	  bin/ringo run -np 2 --label=false $(if $(KILL),--restarts 1) -- bin/charlm -plot out/loss.svg $(if $(KILL),-kill)

.PHONY: view
view: build ## serve the web viewer, which runs collectives and steps through them
	bin/arbench view

.PHONY: build
build: ## build bin/ringo, bin/arbench and bin/ringsim; TAGS=noetcd omits etcd
	@mkdir -p bin
	cd cmd && $(GO) build -buildvcs=$(VCS) $(if $(TAGS),-tags $(TAGS)) -o ../bin ./ringo ./arbench ./ringsim

##@ Checks

.PHONY: lint
lint: $(call pinned,$(GOLANGCI_LINT) $(ACTIONLINT)) ## run golangci-lint and actionlint (built on first use)
	$(GOLANGCI_LINT) run $(ALL) ./$(ETCD)/...
	$(ACTIONLINT) .github/workflows/*.yml

.PHONY: vuln
vuln: $(call pinned,$(GOVULNCHECK)) ## check for known vulnerabilities (needs network access)
	$(call in-modules,$(MODULES) $(ADAPTERS) $(EXPORTERS),$(GOVULNCHECK) ./...)

.PHONY: fuzz
fuzz: ## run every fuzz target for FUZZTIME=60s
	@for f in $$(grep -rl --include='*_test.go' --exclude-dir='.?*' '^func Fuzz' . | sort); do \
	  for target in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' $$f); do \
	    echo "== $$target in $$f for $(FUZZTIME)"; \
	    (cd $$(dirname $$f) && $(GOTEST) -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) .) || exit 1; \
	  done; \
	done

.PHONY: check
check: ## run the long tests or another build mode; `make check` lists each SUITE=
	$(call select,SUITE)

## check.race: all tests, including the long ones, with the race detector
# The slowest package comes first.
check.race = $(NO_ETCD) CGO_ENABLED=1 $(GOTEST) -race $$($(GO) list ./allreduce $(ALL) | grep -Ev '$(NO_RACE)')

## check.nocgo: all tests of the library with CGO_ENABLED=0
check.nocgo = CGO_ENABLED=0 $(GOTEST) $$($(GO) list ./... | grep -v /e2e/)

## check.sim: the long scheduling simulations
check.sim = $(GOTEST) ./sim/policy ./cmd/ringsim/internal/experiment

## check.membership: 100,000 fault schedules of the membership protocol, and 1,000 replaced ranks
define check.membership
$(GOTEST) -count 1 -v -run Simulation ./internal/control/membership -schedules 100000
$(GOTEST) -count 1 -v -run StoreSizeIsConstant ./allreduce
endef

## check.purego: the reduction kernels without assembly
check.purego = CGO_ENABLED=0 $(GO) test -timeout $(TIMEOUT) -tags purego ./reduce/...

## check.arm64: the NEON kernels, under QEMU on other CPUs (downloads it on Debian or Ubuntu)
define check.arm64
emulator=$$(internal/test/reducetest/qemu.sh $(TOOLS)/qemu) && \
  CGO_ENABLED=0 GOARCH=arm64 $(GO) test -timeout $(TIMEOUT) -vet asmdecl -exec "$$emulator" ./reduce \
    -run '(NEON|Conver|Quotient|Variants|Reducers|Rounds|NaN|FloatOrder|HalfSteps|Complex)/./float(16|32)'
endef

## check.cross: compilation for Linux and macOS on arm64, and of the library for Windows
cross-build = $(NO_ETCD) CGO_ENABLED=0 GOOS=$(1) GOARCH=$(2) $(GO) build -buildvcs=false -o /dev/null
define check.cross
$(call cross-build,linux,arm64) $(ALL)
$(call cross-build,darwin,arm64) $(ALL)
$(call cross-build,windows,amd64) $$($(GO) list ./... | grep -v /internal/)
endef

## check.windows: the in-process tests for Windows, under Wine (as root, installs it on Debian or Ubuntu)
WINE := internal/test/testenv/wine.sh $(TOOLS)/wine
define check.windows
$(WINE) $(GOTEST) -short -run 'Platform|^Example' ./allreduce
$(WINE) $(GOTEST) -short ./allreduce/allreducetest ./ddp ./mem ./observe ./placement ./transport/inproc
endef

## check.generated: that the committed generated code is current
define check.generated
$(GO) generate ./...
@git diff --exit-code -- $$(git grep -l '^// Code generated .* DO NOT EDIT\.$$' -- '*.go' '*.s') || \
  { echo "generated code is out of date; run make generate and commit the result"; exit 1; }
endef

##@ Integration tests

.PHONY: e2e
e2e: ## run jobs on emulated hosts or real services; `make e2e` lists each SUITE=
	$(call select,SUITE)

# Emulated hosts are network namespaces. They need root, and this script installs their Debian packages.
HOST_TOOLS := internal/test/testhosts/tools.sh

# Builds the emulated GPUs and NICs, and makes the tests that need them fail instead of skipping.
WITH_EMULATOR := RINGO_TEST_EMULATOR=$$(internal/test/emulator/build.sh) && export RINGO_TEST_EMULATOR RINGO_TEST_REQUIRE=emulator

INSTALL_ETCD := internal/test/testenv/install.sh $(TOOLS)/etcd etcd etcd-server
WITH_ETCD    := PATH="$$PATH:$(TOOLS)/etcd/bin"

# Selects XLA for GoMLX, with GoMLX's own CPU plug-in if that is installed, and otherwise the test plug-in.
WITH_XLA = xla=$$(ddp/gomlx/internal/testplugin/install.sh $(TOOLS)/xla) && \
  export PJRT_PLUGIN_LIBRARY_PATH="$$xla" GOMLX_NO_AUTO_INSTALL=1 GOMLX_BACKEND=xla:cpu

WITH_PYTORCH    := PATH="$$PATH:$(TOOLS)/pytorch/bin"
INSTALL_PYTORCH := $(WITH_PYTORCH); command -v torchrun || micromamba create -q -y -p $(TOOLS)/pytorch -c conda-forge pytorch-cpu

## e2e.combination: pairs of features, or COMBINATIONS=5000 random ones; ONLY= fixes values (root; 2 min)
define e2e.combination
@$(HOST_TOOLS)
{ [ $$(id -u) != 0 ] || { $(WITH_EMULATOR); }; } && \
  $(GO) test -vet=off -timeout 0 -count 1 -v ./$(E2E)/combination -run TestCombinations -combinations $(or $(COMBINATIONS),0) -only '$(ONLY)'
endef

## e2e.cluster: GPUs and RDMA on emulated clusters; RUN= selects tests (root and micromamba)
define e2e.cluster
@$(HOST_TOOLS)
$(WITH_EMULATOR) && $(GOTEST) -count 1 -run '$(value RUN)' $(if $(value RUN),-v) ./$(E2E)/cluster
endef

## e2e.gputraining: the GoMLX example on XLA, on 2 emulated hosts with 2 GPUs each (root and micromamba; 2 min)
# The last command runs some of the adapter's own tests on a fake GPU.
define e2e.gputraining
@$(HOST_TOOLS)
$(WITH_EMULATOR) && xla=$$(ddp/gomlx/internal/testplugin/install.sh $(TOOLS)/xla --gpu) && cd ddp/gomlx && \
  export PJRT_PLUGIN_LIBRARY_PATH="$$xla" && $(GOTEST) -count 1 -v -run 'TestGPUCluster/($(RUN))' ./examples/charlm && \
  GOMLX_NO_AUTO_INSTALL=1 GOMLX_BACKEND=xla:cuda XLA_FLAGS=--xla_backend_optimization_level=0 \
  $(GOTEST) -count 1 -short -exec "env LD_LIBRARY_PATH=$$RINGO_TEST_EMULATOR PATH=$$xla" -run 'OnGPU|BFloat16|CrashAtEachOperation' .
endef

## e2e.racks: predicted and measured times on rate-limited links (root; an idle machine; 2 min)
define e2e.racks
@$(HOST_TOOLS)
$(NO_ETCD) $(GOTEST) -count 1 ./$(E2E)/racks
endef

## e2e.field: multi-host and Slurm jobs (root; 3 min)
define e2e.field
@$(HOST_TOOLS)
$(NO_ETCD) $(GOTEST) -count 1 -parallel 8 -p 1 $(addprefix ./$(E2E)/,field slurm linerate status soak)
endef

## e2e.ssh: ringo run --hosts against sshd (root; downloads it from Debian; 50 s)
define e2e.ssh
@$(HOST_TOOLS)
@$(E2E)/ssh/install.sh $(TOOLS)/ssh
PATH="$(TOOLS)/ssh/bin:$$PATH" $(NO_ETCD) RINGO_TEST_REQUIRE=hosts,sshd $(GOTEST) -count 1 -parallel 8 ./$(E2E)/ssh
endef

## e2e.detection: the errors after FAULTS=300 faults with the embedded store, with SEED= (root; 20 min)
define e2e.detection
@$(HOST_TOOLS)
$(NO_ETCD) $(GO) build -buildvcs=$(VCS) -o out/faults/bin/ ./cmd/internal/faults
out/faults/bin/faults -oracle detection -n $(or $(FAULTS),300) -seed $(or $(SEED),0)
endef

## e2e.faults: recovery from FAULTS=500 overlapping faults, and its duration, with SEED= (root; 15 min)
define e2e.faults
@$(HOST_TOOLS)
@$(INSTALL_ETCD)
$(GO) build -buildvcs=$(VCS) -o out/faults/bin/ ./cmd/ringo ./cmd/internal/faults
$(WITH_ETCD) nice -n -10 out/faults/bin/faults -oracle recovery -n $(or $(FAULTS),500) -seed $(or $(SEED),0)
endef

## e2e.soak: leaks during SOAK=10m of collectives, group changes and rank replacement
e2e.soak = $(GO) test -timeout 0 -count 1 -v ./$(E2E)/soak -duration $(or $(SOAK),10m)

## e2e.elastic: a GoMLX job that loses 100 ranks and gains 25; fails if training pauses for 1 s
e2e.elastic = cd ddp/gomlx && $(GOTEST) -count 1 -v -run Kills . -kills 100 -resume-limit 1s

## e2e.etcd: the etcd store on a three-member cluster (downloads etcd from Debian or conda-forge)
define e2e.etcd
@$(INSTALL_ETCD)
$(WITH_ETCD) RINGO_TEST_REQUIRE=etcd $(GO) test -timeout $(TIMEOUT) -count 1 -parallel 4 ./$(ETCD)/...
$(WITH_ETCD) RINGO_TEST_REQUIRE=etcd $(GOTEST) -count 1 -run Etcd ./cmd/ringo ./cmd/arbench
endef

## e2e.torchrun: worker restarts under torchrun (if it is missing, installs PyTorch with micromamba)
define e2e.torchrun
@$(INSTALL_PYTORCH)
$(WITH_PYTORCH) RINGO_TEST_REQUIRE=torchrun $(GOTEST) -count 1 ./$(E2E)/torchrun
endef

## e2e.pytorch: training results compared with PyTorch DDP (needs the same as torchrun)
define e2e.pytorch
@$(INSTALL_PYTORCH)
$(WITH_XLA) && cd ddp/gomlx && $(WITH_PYTORCH) RINGO_TEST_REQUIRE=pytorch $(GOTEST) -count 1 -v -run PyTorch .
endef

## e2e.hint: ringo hint on a prebuilt Kubernetes 1.34 control plane (installs it with micromamba)
WITH_KUBERNETES := PATH="$(TOOLS)/kubernetes/bin:$$PATH"
define e2e.hint
@$(WITH_KUBERNETES); command -v kube-apiserver >/dev/null || \
  micromamba create -q -y -p $(TOOLS)/kubernetes -c conda-forge kubernetes-server=1.34 kubernetes-client=1.34 etcd || \
  { echo "install micromamba, or put etcd and the Kubernetes 1.34 programs in PATH"; exit 1; }
$(WITH_KUBERNETES) $(NO_ETCD) RINGO_TEST_REQUIRE=kubernetes $(GOTEST) -count 1 ./$(E2E)/kubernetes
endef

# All Kubernetes builds use the same flags so that they share the build cache. Optimization is off
# because it costs more build time than it saves in tests.
KUBE     := go.etcd.io/etcd/server/v3 $(addprefix k8s.io/kubernetes/cmd/,kube-apiserver kube-controller-manager kube-scheduler kubectl)
KUBE_ENV := CGO_ENABLED=0 GOFLAGS="-buildvcs=false '-gcflags=all=-N -l -dwarf=false'"

define build-queues
cd $(E2E)/kube/kueue && GOWORK=off $(KUBE_ENV) $(GO) build -o /dev/null sigs.k8s.io/kueue/cmd/kueue
cd $(E2E)/kube/volcano && GOWORK=off $(KUBE_ENV) $(GO) build -o /dev/null volcano.sh/volcano/cmd/scheduler
endef

## e2e.kube: hints with PodGroups, Kueue and Volcano, and sim/kube; KUBEFLAGS=-short for a subset (first build 20 min)
# The programs are built first, so that their builds do not count against the tests' timeout.
define e2e.kube
cd $(E2E)/kube && $(KUBE_ENV) $(GO) build $(KUBE)
$(if $(filter -short,$(KUBEFLAGS)),,$(build-queues))
cd $(E2E)/kube && $(KUBE_ENV) $(GO) test -timeout $(TIMEOUT) -count 1 $(KUBEFLAGS) ./...
cd sim/kube && $(KUBE_ENV) $(GO) test -timeout $(TIMEOUT) -count 1 $(KUBEFLAGS) ./...
endef

## e2e.install: go install and go get from a trial release in a temporary repository
e2e.install = internal/release/test.sh

.PHONY: test-rdma
test-rdma: ## test RDMA on software devices in a VM (Debian or Ubuntu)
	$(NO_ETCD) verbs/guest/test.sh

.PHONY: test-cuda
test-cuda: ## test GPU support with a fake driver (Debian or Ubuntu, and micromamba)
	cuda/test.sh

# The GoMLX tests run on XLA with buffers in host memory, on XLA with buffers that must be copied as on a
# GPU, and on the Go backend. Compiling for XLA takes most of the time, so the first two run together.
.PHONY: test-adapters
test-adapters: $(call pinned,$(GOLANGCI_LINT)) ## test and lint the GoMLX and Gorgonia adapters (installs XLA with micromamba)
	cd ddp/gomlx && $(GO) generate ./... && git diff --exit-code internal/record/ops_gen.go
	$(WITH_XLA) && cd ddp/gomlx && $(GO) build ./... && { \
	  GOMLX_BACKEND=xla:cpu,noshared_buffers PJRT_OPAQUE=1 XLA_FLAGS=--xla_backend_optimization_level=0 $(GOTEST) -count 1 -short . & opaque=$$!; \
	  $(GOTEST) -count 1 . ./internal/staged; shared=$$?; \
	  wait $$opaque && exit $$shared; }
	$(call in-modules,$(ADAPTERS),GOMLX_BACKEND=go:ops_sequential $(GO) test -timeout $(TIMEOUT) ./... && $(GOLANGCI_LINT) run)

.PHONY: test-exporters
test-exporters: export PATH := $(PATH):$(TOOLS)/prometheus/bin
test-exporters: $(call pinned,$(GOLANGCI_LINT)) ## test and lint the Prometheus and OpenTelemetry modules
	@internal/test/testenv/install.sh $(TOOLS)/prometheus prometheus prometheus
	$(call in-modules,$(EXPORTERS),RINGO_TEST_REQUIRE=prometheus $(GO) test -timeout $(TIMEOUT) ./... && $(GOLANGCI_LINT) run)

# Installs a browser and builds the commands that it tests.
define prepare-browser
@$(WEB)/test/chromium.sh
$(NO_ETCD) $(GO) build -buildvcs=false -o out/web/ ./cmd/arbench ./cmd/ringo ./cmd/ringsim ./observe/view/testdata/job
endef

.PHONY: test-web
test-web: $(WEB)/node_modules ## test the viewer in Chromium (installs it on Debian); writes out/web/*.png
	$(prepare-browser)
	cd $(WEB) && npm run -s check && npm test
	$(GOTEST) -count 1 ./observe/view

##@ Measurements

.PHONY: bench
bench: ## run the microbenchmarks and compare the reduction kernels with C
	bench/ckernel/compare.sh
	$(GO) test -run '^$$' -bench . -benchmem -benchtime $(BENCHTIME) -timeout 60m ./reduce/... ./transport/... ./allreduce

.PHONY: peers
peers: ## install Open MPI and MPICH; MPI="PREFIX ..." uses other installations
	$(MAKE) -C bench/peers

# The parts of bench-vs, and their flags. Each writes out/vs-PART.md, .csv and .json. The
# configurations that the large part omits took over twice as long as the others on two cores.
PARTS ?= pair oversubscribed large chart
vs.pair           := -t shm,tcp -C all,inflight:64 --budget 1.5ms --rounds 9 --restart 3 --duration 4m
vs.oversubscribed := -np 4,8 -C allreduce,allgather,reducescatter,alltoall,barrier --data rewritten \
                     --memory unregistered --budget 4ms --rounds 6 --restart 6
vs.large          := -np 8 -C allreduce:256M --data rewritten --memory unregistered --rounds 3 --restart 3 \
                     --only segmented256k+huge,segmented64k+huge
vs.chart          := -b 64 -e 16M -f 8 --data rewritten --budget 4ms --rounds 9 --restart 9 --plot out/vs-shm.svg

define compare-part
bin/arbench vs --quick --limit 30s $(vs.$(1)) $(if $(BASELINE),--baseline bin/peers/ringo.$(BASELINE)) \
  --csv out/vs-$(1).csv -J out/vs-$(1).json $(VSFLAGS) >out/vs-$(1).md
@sed '/^## Operations/,$$d' out/vs-$(1).md

endef

.PHONY: bench-vs
bench-vs: build peers ## compare with the peers (5 min, 8 GiB; PARTS=, BASELINE=REVISION, VSFLAGS=); writes out/vs-*.md
	@mkdir -p out
	$(if $(BASELINE),bench/peers/baseline.sh $(BASELINE) bin/peers/ringo.$(BASELINE))
	$(foreach part,$(PARTS),$(call compare-part,$(part)))

.PHONY: study
study: ## reproduce figures in the documentation; `make study` lists each NAME=
	$(call select,NAME)

## study.scale: scaling from 2 to 1,024 local processes and up to 16,384 simulated ranks (5 min)
define study.scale
$(NO_ETCD) $(GO) build -buildvcs=$(VCS) -o out/ ./cmd/ringo ./bench/scale
$(GO) test ./bench/scale -count 1 -args -ranks 16384 -csv $(CURDIR)/out/cost-model.csv
for n in 2 4 8 16 32 64 128 256 512 1024; do out/ringo run -np $$n --label=false -- out/scale || exit 1; done >out/ranks.csv
out/scale -plot out/ranks.svg <out/ranks.csv
out/scale -plot out/cost-model.svg -y seconds <out/cost-model.csv
endef

## study.startup: the start-up time of RANKS="256 1024" local ranks, and the ratio of the last to the first (1 min)
define study.startup
$(NO_ETCD) $(GO) build -buildvcs=$(VCS) -o out/ ./cmd/ringo ./bench/scale
for n in $(or $(RANKS),256 1024); do out/ringo run -np $$n --label=false -- out/scale || exit 1; done >out/startup.csv
@awk -F, '{ print } /^job startup/ { if (!first) first = $$3; last = $$3 } END { printf "ratio: %.1f\n", last / first }' out/startup.csv
endef

## study.waiting: latency on oversubscribed CPUs; CASES= lists RANKS:GROUP:BUSY (see bench/waiting)
study.waiting = $(GO) run ./bench/waiting $(or $(CASES),2:one:0 8:one:0 8:session:0 8:process:0 2:one:2 8:load:2)

## study.status: the diagnosis of JOBS=100 generated jobs, for docs/OBSERVABILITY.md (root; 2 min)
define study.status
@$(HOST_TOOLS)
cd $(E2E)/status && $(NO_ETCD) $(GOTEST) -v -run TestGeneratedJobs -parallel 6 -jobs $(or $(JOBS),100)
endef

## study.linerate: the share of a 1 Gbit/s link that MIB=8 MiB with TLS reach on five layouts (root)
define study.linerate
@$(HOST_TOOLS)
cd $(E2E)/linerate && $(GOTEST) -run TestLineRate -calls 15 -mib $(or $(MIB),8)
endef

## study.ddp: bucketing and overlap, for docs/TRAINING.md (root)
define study.ddp
@$(HOST_TOOLS)
$(GO) test -run '^$$' -bench . -benchtime 1x ./$(E2E)/training
endef

## study.xla: the GoMLX adapter's overhead, and its scaling next to PyTorch DDP, for docs/TRAINING.md (15 min)
define study.xla
@$(INSTALL_PYTORCH)
$(WITH_XLA) && cd ddp/gomlx && $(GO) test -run '^$$' -bench Overhead -benchtime 21x .
$(WITH_XLA) && cd ddp/gomlx && $(WITH_PYTORCH) $(GO) test -timeout 30m -run '^$$' -bench Scaling -benchtime 7x .
endef

## study.placement: the effect of placement hints, for docs/PLACEMENT.md (root; 12 min)
define study.placement
@$(HOST_TOOLS)
$(GOTEST) -count 1 -v ./$(E2E)/racks -skip 'Measured|Mesh' -largest 16M -healthy 20 -slowed 8 -attempts 1
endef

## study.measured: measured hints and process meshes on rate-limited links, for docs/PLACEMENT.md (root; 10 min)
# The last command fails if a prediction misses the goal of 10%.
define study.measured
@$(HOST_TOOLS)
$(GOTEST) -count 1 -v ./$(E2E)/racks -run MeshUplinkBytes -mesh-times
$(MEASURED_HINTS) -jobs light-mesh,deep-mesh,alltoallv -tolerance 100
$(MEASURED_HINTS) -jobs alltoall -queue 100ms -tolerance 100
$(MEASURED_HINTS) -jobs ddp,mesh,alltoall
endef
MEASURED_HINTS = $(GOTEST) -count 1 -v ./$(E2E)/racks -run MeasuredHints -layouts 4 -attempts 1

## study.hints: simulated hints, the best rule without hints and a free network, for docs/HINT_STUDY.md (5 min)
# The arguments are the cluster, the job mix, the load, the number of jobs and the policies.
define compare-hints
@echo "== $(1), $(2), load $(3)"
@GOGC=400 $(GO) run ./cmd/ringsim compare --seed 2001 --seeds 20 --restart 30s --cluster examples/clusters/$(1).yaml \
	--generate $(2),load=$(3),jobs=$(4) --policy $$(echo $(5) | tr " " ,)
endef
define study.hints
$(call compare-hints,small-racks,gangs,0.6,2000,fifo)
$(call compare-hints,small-racks,gangs,0.75,2000,fifo-backfill tiresias)
$(call compare-hints,medium-racks,gangs,0.6,2000,fifo)
$(call compare-hints,medium-racks,gangs,0.7,2000,slurm)
$(call compare-hints,medium-racks,gangs,0.75,2000,fifo-backfill srtf las tiresias)
$(call compare-hints,racks,multi,0.6,2000,fifo)
$(call compare-hints,racks,multi,0.7,2000,fifo-backfill tiresias)
$(call compare-hints,racks,philly,0.7,10000,fifo)
$(call compare-hints,racks,philly,0.8,10000,fifo-backfill las)
$(call compare-hints,flat,philly,0.7,10000,fifo)
$(call compare-hints,ethernet,modern,0.6,4000,fifo)
$(call compare-hints,ethernet,modern,0.7,4000,fifo-backfill)
endef

## study.fidelity: ringsim compared with 24 real jobs on Slurm, with SEED= (root; installs MariaDB; 5 min)
define study.fidelity
@$(HOST_TOOLS) accounting
cd $(E2E)/slurm && RINGO_TEST_REQUIRE=hosts,slurm $(GO) test -v -timeout 15m -parallel 4 -run TestFidelity -fidelity $(or $(SEED),1)
endef

## study.viewer: the web viewer's speed with 64 ranks and with a million spans
define study.viewer
$(MAKE) $(WEB)/node_modules
$(prepare-browser)
cd $(WEB) && npm run -s bench
endef

##@ Maintenance

.PHONY: generate
generate: ## regenerate the assembly kernels
	$(GO) generate ./...

.PHONY: generate-cuda
generate-cuda: ## compile the GPU kernels to PTX (downloads the CUDA compiler)
	cuda/toolkit.sh ptx

.PHONY: web
web: $(WEB)/node_modules ## format the viewer's TypeScript and rebuild its bundle (needs Node.js 20)
	cd $(WEB) && npm run -s build

.PHONY: ringsim-kube
ringsim-kube: ## build bin/ringsim-kube for ringsim --policy kube (first build 10 min)
	@mkdir -p bin
	cd sim/kube && $(KUBE_ENV) $(GO) build -o ../../bin ./ringsim-kube

# go mod tidy ignores go.work, so it needs temporary replace directives for the other modules.
SIBLINGS := $(ROOT)=$(CURDIR) $(foreach m,bench sim placement/inventory $(ETCD),$(ROOT)/$m=$(CURDIR)/$m)

.PHONY: tidy
tidy: ## run go mod tidy in every module
	@for m in $(MODULES) $(ADAPTERS) $(EXPORTERS) reduce/_asm interop/gorgonia $(E2E)/kube sim/kube; do \
	  echo "== $$m: go mod tidy"; \
	  (cd $$m && export GOWORK=off && $(GO) mod edit $(SIBLINGS:%=-replace=%) && $(GO) mod tidy; status=$$?; \
	    $(GO) mod edit $(foreach s,$(SIBLINGS),-dropreplace=$(firstword $(subst =, ,$(s)))); exit $$status) || exit 1; \
	done

.PHONY: release
release: ## update versions and the changelog, and tag VERSION=v0.2.0; DRYRUN=1 previews
	@internal/release/release.sh "$(VERSION)" $(if $(DRYRUN),--dry-run)

.PHONY: clean
clean: ## remove binaries and benchmark output
	rm -rf bin out

$(WEB)/node_modules: $(WEB)/package-lock.json
	cd $(WEB) && npm ci --ignore-scripts --no-audit --no-fund && touch node_modules

$(TOOLS)/%/golangci-lint:
	GOBIN=$(@D) $(GO) install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$*

$(TOOLS)/%/actionlint:
	GOBIN=$(@D) $(GO) install github.com/rhysd/actionlint/cmd/actionlint@$*

$(TOOLS)/%/govulncheck:
	GOBIN=$(@D) $(GO) install golang.org/x/vuln/cmd/govulncheck@$*
