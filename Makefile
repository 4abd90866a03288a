# Requires Go, make, git and, for the race detector, gcc. `make help` lists the targets.

GO          ?= go
NP          ?= 4
FUZZTIME    ?= 60s
BENCHTIME   ?= 1s
TIMEOUT     ?= 20m

# Pinned tools, installed on first use. Set GOLANGCI_LINT, ACTIONLINT or GOVULNCHECK to use another
# binary.
TOOLS         := $(CURDIR)/.cache/tools
GOLANGCI_LINT ?= $(TOOLS)/v2.15.0/golangci-lint
ACTIONLINT    ?= $(TOOLS)/v1.7.12/actionlint
GOVULNCHECK   ?= $(TOOLS)/v1.10.0/govulncheck

# The modules in go.work. The kernel generator (reduce/_asm) and the modules that link Kubernetes,
# a training runtime (ADAPTERS) or a telemetry library (EXPORTERS) have their own targets.
ETCD      := rendezvous/etcd
MODULES   := cmd bench sim cuda $(ETCD) .
ADAPTERS  := ddp/gomlx ddp/gorgonia
EXPORTERS := observe/otel observe/prometheus
PLATFORMS := linux/arm64 darwin/arm64
TESTFLAGS := -timeout $(TIMEOUT)

# go mod tidy ignores go.work, so it needs temporary replace directives for the other modules.
ROOT     := github.com/ringo-ccl/ringo
SIBLINGS := $(ROOT)=$(CURDIR) $(foreach m,bench sim cuda $(ETCD) deploy/ringsched,$(ROOT)/$m=$(CURDIR)/$m)

# ALL:       all packages except the etcd store.
# RACE:      packages that `make test` runs with the race detector.
# RACE_ONLY: the subset of RACE that `make test` does not run again without it.
# NO_RACE:   packages that `make test-race` skips: they are sequential or run ranks as processes.
ALL       := $(patsubst %,./%/...,$(filter-out $(ETCD),$(MODULES)))
RACE      := ./allreduce $(addprefix ./allreduce/internal/,bootstrap buffers health) ./mem ./rendezvous
RACE_ONLY := ^$(ROOT)/rendezvous(/|$$)
NO_RACE   := ^$(ROOT)/(allreduce/)?internal/(planner|plan/(tuner|schedule|verify|program)|net/wire|test/(archtest|e2e/.*))$$|/(sim/policy|experiment)$$

# Disable VCS stamping if git rejects the checkout, as it often does in containers.
VCS := $(shell git rev-parse HEAD >/dev/null 2>&1 && echo auto || echo false)

# The etcd client and gRPC take long to compile, so these targets build the commands without them.
test vet test-race test-field test-rdma test-web bench-web cross: export GOFLAGS += -tags=noetcd

# Some tests are timing-sensitive, so targets run one at a time.
.NOTPARALLEL:

# $(call in-modules,MODULES,COMMAND) runs COMMAND in each module.
define in-modules
@for m in $(1); do echo "== $$m: $(2)"; (cd $$m && $(2)) || exit 1; done
endef

.PHONY: help
help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | while IFS="$$(printf '\t')" read -r t d; do printf '%-16s %s\n' "$$t" "$$d"; done

.PHONY: run
run: build ## benchmark AllReduce on NP=4 local ranks; prints a table and writes a plot
	@mkdir -p out
	bin/arbench -np $(NP) --plot out/busbw.png
	@echo "Wrote out/busbw.png"

.PHONY: view
view: build ## serve the web viewer, which runs collectives and steps through them
	bin/arbench view

.PHONY: train
train: build ## train a language model on 2 local ranks; KILL=1 kills and replaces one of them
	@mkdir -p out
	cd ddp/gomlx && $(GO) build -buildvcs=$(VCS) -o ../../bin ./examples/charlm
	GOMAXPROCS=1 bin/ringo run -np 2 --label=false $(if $(KILL),--restarts 1) -- bin/charlm -plot out/loss.svg $(if $(KILL),-kill)

.PHONY: build
build: ## build bin/ringo, bin/arbench and bin/ringsim; TAGS=noetcd omits the etcd store
	@mkdir -p bin
	cd cmd && $(GO) build -buildvcs=$(VCS) $(if $(TAGS),-tags $(TAGS)) -o ../bin ./ringo ./arbench ./ringsim

.PHONY: test
test: vet ## run vet and the short tests; use before every commit
	@echo "== short tests only; .ci/run also runs lint, long tests, other build modes, etcd, RDMA and CUDA"
	CGO_ENABLED=1 $(GO) test -short -race $(TESTFLAGS) $(RACE)
	$(GO) test -short $(TESTFLAGS) $$($(GO) list $(ALL) | grep -Ev '$(RACE_ONLY)')

.PHONY: test-race
test-race: ## run all tests with the race detector (needs gcc)
	CGO_ENABLED=1 $(GO) test -race $(TESTFLAGS) $$($(GO) list ./allreduce $(ALL) | grep -Ev '$(NO_RACE)') # slowest first

.PHONY: test-sim
test-sim: ## run the long simulations, which are sequential
	$(GO) test $(TESTFLAGS) ./sim/policy ./cmd/ringsim/internal/experiment

.PHONY: test-field
test-field: ## run multi-host and Slurm tests in network namespaces (root; installs Debian packages; 4 min)
	@internal/test/testhosts/tools.sh
	$(GO) test $(TESTFLAGS) -count 1 -parallel 8 -p 1 ./internal/test/e2e/field ./internal/test/e2e/slurm ./internal/test/e2e/racks ./internal/test/e2e/linerate \
		./internal/test/e2e/status ./internal/test/e2e/soak

.PHONY: fidelity
fidelity: ## compare ringsim with 24 real jobs on Slurm, with SEED= (as test-field, plus MariaDB; 5 min)
	@internal/test/testhosts/tools.sh accounting
	cd internal/test/e2e/slurm && RINGO_TEST_REQUIRE=hosts,slurm $(GO) test -v -timeout 15m -parallel 4 -run TestFidelity \
		-fidelity $(or $(SEED),1)

.PHONY: linerate
linerate: ## measure the share of a 1 Gbit/s link that an AllReduce of MIB=8 MiB with TLS reaches on five layouts (needs the same as test-field)
	@internal/test/testhosts/tools.sh
	cd internal/test/e2e/linerate && $(GO) test $(TESTFLAGS) -run TestLineRate -calls 15 -mib $(or $(MIB),8)

.PHONY: etcd
etcd: # installs etcd for package etcdtest
	@internal/test/testenv/install.sh $(TOOLS)/etcd etcd etcd-server

test-etcd test-faults: export PATH := $(PATH):$(TOOLS)/etcd/bin

.PHONY: test-membership
test-membership: ## simulate 100,000 fault schedules of the membership protocol, and replace 1,000 ranks
	$(GO) test -count 1 -v -run Simulation ./internal/control/membership -schedules 100000
	$(GO) test -count 1 -v -run StoreSizeIsConstant ./allreduce

.PHONY: test-etcd
test-etcd: etcd ## test the etcd store on a three-member cluster (downloads etcd from Debian or conda-forge)
	RINGO_TEST_REQUIRE=etcd $(GO) test $(TESTFLAGS) -count 1 -parallel 4 ./$(ETCD)/...
	RINGO_TEST_REQUIRE=etcd $(GO) test $(TESTFLAGS) -count 1 -run Etcd ./cmd/ringo ./cmd/arbench

.PHONY: pytorch
pytorch: # installs PyTorch unless torchrun is on the PATH
	command -v torchrun || micromamba create -q -y -p $(TOOLS)/pytorch -c conda-forge pytorch-cpu

test-torchrun test-pytorch: export PATH := $(PATH):$(TOOLS)/pytorch/bin

.PHONY: test-torchrun
test-torchrun: pytorch ## test worker restarts under torchrun (if it is missing, installs PyTorch with micromamba)
	RINGO_TEST_REQUIRE=torchrun $(GO) test $(TESTFLAGS) -count 1 ./internal/test/e2e/torchrun

.PHONY: test-pytorch
test-pytorch: pytorch ## compare training results with PyTorch DDP (needs the same as test-torchrun)
	cd ddp/gomlx && RINGO_TEST_REQUIRE=pytorch $(GO) test $(TESTFLAGS) -count 1 -v -run PyTorch .

.PHONY: test-adapters
test-adapters: $(filter $(TOOLS)/%,$(GOLANGCI_LINT)) ## test and lint the GoMLX and Gorgonia adapters and the training example
	cd ddp/gomlx && $(GO) generate . && git diff --exit-code recorder_gen.go
	$(call in-modules,$(ADAPTERS),$(GO) test $(TESTFLAGS) ./... && $(GOLANGCI_LINT) run)

.PHONY: test-elastic
test-elastic: ## kill 100 ranks of a GoMLX job and add 25; fails if training pauses for 1 s
	cd ddp/gomlx && $(GO) test $(TESTFLAGS) -count 1 -v -run Kills . -kills 100 -resume-limit 1s

.PHONY: bench-ddp
bench-ddp: ## measure bucketing, overlap and scaling for docs/TRAINING.md (needs the same as test-field)
	@internal/test/testhosts/tools.sh
	$(GO) test -run '^$$' -bench . -benchtime 1x ./internal/test/e2e/training
	cd ddp/gomlx && $(GO) test -run '^$$' -bench . -benchtime 5x ./examples/charlm

.PHONY: placement
placement: ## measure the effect of placement hints for docs/PLACEMENT.md (needs the same as test-field; 12 min)
	@internal/test/testhosts/tools.sh
	$(GO) test $(TESTFLAGS) -count 1 -v ./internal/test/e2e/racks -largest 16M -healthy 20 -slowed 8

.PHONY: hint-study
hint-study: ## compare placement hints with consolidation for docs/HINT_STUDY.md (3 min)
	GOGC=400 $(GO) run ./sim/internal/hintstudy -plot docs/img/hints.svg

.PHONY: test-faults
test-faults: etcd ## recover from FAULTS=500 overlapping faults, with SEED= (needs the same as test-field; 4 min)
	@internal/test/testhosts/tools.sh
	$(GO) build -buildvcs=$(VCS) -o out/faults/bin/ ./cmd/ringo ./cmd/internal/faultworker ./internal/test/e2e/faults
	nice -n -10 out/faults/bin/faults -n $(or $(FAULTS),500) -seed $(or $(SEED),0)

.PHONY: soak
soak: ## mix collectives, group changes and rank replacement for SOAK=10m, and check for leaks
	$(GO) test -timeout 0 -count 1 -v ./internal/test/e2e/soak -duration $(or $(SOAK),10m)

.PHONY: test-exporters
test-exporters: export PATH := $(PATH):$(TOOLS)/prometheus/bin
test-exporters: $(filter $(TOOLS)/%,$(GOLANGCI_LINT)) ## test and lint the Prometheus and OpenTelemetry modules (downloads Prometheus)
	@internal/test/testenv/install.sh $(TOOLS)/prometheus prometheus prometheus
	$(call in-modules,$(EXPORTERS),RINGO_TEST_REQUIRE=prometheus $(GO) test $(TESTFLAGS) ./... && $(GOLANGCI_LINT) run)

WEB := observe/view/web

$(WEB)/node_modules: $(WEB)/package-lock.json
	cd $(WEB) && npm ci --ignore-scripts --no-audit --no-fund && touch node_modules

.PHONY: web
web: $(WEB)/node_modules ## format the viewer's TypeScript and rebuild its bundle (needs Node.js 20 and npm)
	cd $(WEB) && npm run -s build

.PHONY: web-tools
web-tools: $(WEB)/node_modules # installs a browser and builds the commands that it tests
	@$(WEB)/test/chromium.sh
	$(GO) build -buildvcs=false -o out/web/ ./cmd/arbench ./cmd/ringsim

.PHONY: test-web
test-web: web-tools ## check the viewer's bundle and test it in Chromium (installs it on Debian); writes out/web/*.png
	cd $(WEB) && npm run -s check && npm test
	$(GO) test $(TESTFLAGS) -count 1 ./observe/view

.PHONY: bench-web
bench-web: web-tools ## time the viewer with 64 ranks and with a million spans
	cd $(WEB) && npm run -s bench

.PHONY: test-detection
test-detection: ## check the errors after FAULTS=300 faults with the embedded store, with SEED= (as test-field; 20 min)
	@internal/test/testhosts/tools.sh
	$(GO) run ./internal/test/e2e/detection -n $(or $(FAULTS),300) -seed $(or $(SEED),0)

.PHONY: test-rdma
test-rdma: ## test the RDMA transport on software RDMA devices in a VM (Debian or Ubuntu; a few minutes)
	verbs/guest/test.sh

.PHONY: test-cuda
test-cuda: ## test GPU support against a fake CUDA driver (Debian or Ubuntu, and micromamba)
	cuda/test.sh

.PHONY: test-hint
test-hint: export PATH := $(TOOLS)/kubernetes/bin:$(PATH)
test-hint: export GOFLAGS += -tags=noetcd
test-hint: ## test ringo hint on a prebuilt Kubernetes 1.34 control plane (installs it with micromamba)
	@command -v kube-apiserver >/dev/null || micromamba create -q -y -p $(TOOLS)/kubernetes -c conda-forge \
	  kubernetes-server=1.34 kubernetes-client=1.34 etcd || \
	  { echo "install micromamba, or put etcd and the Kubernetes 1.34 programs in PATH"; exit 1; }
	RINGO_TEST_REQUIRE=kubernetes $(GO) test $(TESTFLAGS) -count 1 ./internal/test/e2e/kubernetes

# All Kubernetes builds use the same flags so that they share the build cache. Optimization is off
# because it costs more build time than it saves in tests.
KUBE     := go.etcd.io/etcd/server/v3 $(addprefix k8s.io/kubernetes/cmd/,kube-apiserver kube-controller-manager kube-scheduler kubectl)
KUBE_ENV := CGO_ENABLED=0 GOFLAGS="-buildvcs=false '-gcflags=all=-N -l -dwarf=false'"

.PHONY: build-kube
build-kube: # fills the build cache in one parallel build
	cd deploy/ringsched && $(KUBE_ENV) $(GO) build . $(KUBE)

.PHONY: ringsim-kube
ringsim-kube: ## build bin/ringsim-kube, the kube-scheduler backend of ringsim --policy kube (first build 10 min)
	@mkdir -p bin
	cd sim/kube && $(KUBE_ENV) $(GO) build -o ../../bin ./ringsim-kube

.PHONY: test-kube
test-kube: build-kube ## test ringsched and sim/kube against Kubernetes; KUBEFLAGS=-short for a subset (first build 10 min)
	cd deploy/ringsched && $(KUBE_ENV) $(GO) test $(TESTFLAGS) -count 1 $(KUBEFLAGS) ./...
	cd sim/kube && $(KUBE_ENV) $(GO) test $(TESTFLAGS) -count 1 $(KUBEFLAGS) ./...

.PHONY: test-install
test-install: ## release to a temporary repository and test go install and go get
	internal/release/test.sh

.PHONY: test-nocgo
test-nocgo: ## test the library with CGO_ENABLED=0
	$(call in-modules,.,CGO_ENABLED=0 $(GO) test $(TESTFLAGS) $$($(GO) list ./... | grep -v /e2e/))

.PHONY: test-purego
test-purego: ## test the reduction kernels without assembly
	$(call in-modules,.,CGO_ENABLED=0 $(GO) test $(TESTFLAGS) -tags purego ./reduce/...)

.PHONY: test-arm64
test-arm64: ## test the NEON kernels, under QEMU on other CPUs (downloads it on Debian or Ubuntu)
	emulator=$$(internal/test/reducetest/qemu.sh $(TOOLS)/qemu) && \
	  CGO_ENABLED=0 GOARCH=arm64 $(GO) test $(TESTFLAGS) -vet asmdecl -exec "$$emulator" ./reduce \
	    -run '(NEON|Conver|Quotient|Variants|Reducers|Rounds|NaN|FloatOrder|HalfSteps|Complex)/./float(16|32)'

.PHONY: cross
cross: $(PLATFORMS:%=cross/%) ## cross-compile for the other supported platforms

.PHONY: $(PLATFORMS:%=cross/%)
$(PLATFORMS:%=cross/%): cross/%:
	$(call in-modules,$(filter-out $(ETCD),$(MODULES)),CGO_ENABLED=0 GOOS=$(*D) GOARCH=$(*F) $(GO) build -buildvcs=false -o /dev/null ./...)

.PHONY: vet
vet: ## run gofmt and go vet
	@echo "== gofmt -l"
	@files=$$(find . -name '*.go' -not -path './.*' -not -path '*/testdata/*' | xargs gofmt -l) && \
	  test -z "$$files" || { echo "not formatted; run gofmt -w on:"; echo "$$files"; exit 1; }
	$(GO) vet $(ALL)

.PHONY: lint
lint: $(filter $(TOOLS)/%,$(GOLANGCI_LINT) $(ACTIONLINT)) ## run golangci-lint and actionlint (built on first use)
	$(GOLANGCI_LINT) run $(ALL) ./$(ETCD)/...
	$(ACTIONLINT) .github/workflows/*.yml

.PHONY: vuln
vuln: $(filter $(TOOLS)/%,$(GOVULNCHECK)) ## check for known vulnerabilities with govulncheck (needs network access)
	$(call in-modules,$(MODULES) $(ADAPTERS) $(EXPORTERS),$(GOVULNCHECK) ./...)

$(TOOLS)/%/golangci-lint:
	GOBIN=$(@D) $(GO) install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$*

$(TOOLS)/%/actionlint:
	GOBIN=$(@D) $(GO) install github.com/rhysd/actionlint/cmd/actionlint@$*

$(TOOLS)/%/govulncheck:
	GOBIN=$(@D) $(GO) install golang.org/x/vuln/cmd/govulncheck@$*

.PHONY: fuzz-short
fuzz-short: ## run every fuzz target for FUZZTIME=60s
	@for f in $$(grep -rl --include='*_test.go' --exclude-dir='.?*' '^func Fuzz' . | sort); do \
	  for target in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' $$f); do \
	    echo "== $$target in $$f for $(FUZZTIME)"; \
	    (cd $$(dirname $$f) && $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) $(TESTFLAGS) .) || exit 1; \
	  done; \
	done

.PHONY: bench
bench: ## run the microbenchmarks and compare the reduction kernels with C
	bench/ckernel/compare.sh
	$(GO) test -run '^$$' -bench . -benchmem -benchtime $(BENCHTIME) -timeout 60m ./reduce/... ./transport/... ./allreduce

.PHONY: scale
scale: build ## plot scaling from 2 to 1,024 local processes and up to 16,384 simulated ranks (5 min)
	@mkdir -p out
	cd bench && $(GO) build -o ../out/scale ./scale && $(GO) test ./scale -count 1 -args -ranks 16384 -csv $(CURDIR)/out/cost-model.csv
	for n in 2 4 8 16 32 64 128 256 512 1024; do bin/ringo run -np $$n --label=false -- out/scale || exit 1; done >out/ranks.csv
	out/scale -plot out/ranks.svg <out/ranks.csv
	out/scale -plot out/cost-model.svg -y seconds <out/cost-model.csv

.PHONY: peers
peers: ## install Open MPI, MPICH and Gloo and build their benchmarks; MPI="PREFIX ..." uses other MPI installations
	$(MAKE) -C bench/peers

.PHONY: bench-vs
bench-vs: build peers ## compare every operation with the peers (under 5 min; VSFLAGS adds flags); writes out/vs.md
	@mkdir -p out
	bin/arbench vs --quick -t shm,tcp -C all,startwait:1K,inflight:1K,varying:4K --budget 6ms --rounds 15 --duration 270s \
		--csv out/vs.csv -J out/vs.json $(VSFLAGS) >out/vs.md
	@sed '/^## Details/,$$d' out/vs.md

.PHONY: tidy
tidy: ## run go mod tidy in every module
	@for m in $(MODULES) $(ADAPTERS) $(EXPORTERS) reduce/_asm cuda/gorgonia deploy/ringsched sim/kube; do echo "== $$m: go mod tidy"; (cd $$m && export GOWORK=off && \
	  $(GO) mod edit $(SIBLINGS:%=-replace=%) && $(GO) mod tidy; status=$$?; \
	  $(GO) mod edit $(foreach s,$(SIBLINGS),-dropreplace=$(firstword $(subst =, ,$(s)))); exit $$status) || exit 1; done

.PHONY: generate
generate: ## regenerate the assembly kernels
	$(GO) generate ./...

.PHONY: generate-cuda
generate-cuda: ## compile the GPU kernels to PTX (downloads the CUDA compiler)
	cuda/toolkit.sh ptx

.PHONY: generate-check
generate-check: generate ## fail if the committed generated code is out of date
	@git diff --exit-code -- $$(git grep -l '^// Code generated .* DO NOT EDIT\.$$' -- '*.go' '*.s') || \
	  { echo "generated code is out of date; run make generate and commit the result"; exit 1; }

.PHONY: release
release: ## update versions and the changelog, commit and tag VERSION=v0.2.0; DRYRUN=1 previews
	@internal/release/release.sh "$(VERSION)" $(if $(DRYRUN),--dry-run)

.PHONY: clean
clean: ## remove binaries and benchmark output
	rm -rf bin out
