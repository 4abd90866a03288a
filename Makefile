# What is needed: Go, gcc (for the race detector only), make and git.
# `make help` lists the targets.

GO          ?= go
NP          ?= 4
FUZZTIME    ?= 60s
BENCHTIME   ?= 1s
TIMEOUT     ?= 20m
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2

# The modules of this repository. The root comes last, so that its tests end the
# output. The generator of the kernels, reduce/_asm, only runs in generate.
MODULES   := cmd bench sim cuda .
PLATFORMS := linux/arm64 darwin/arm64
TESTFLAGS := -timeout $(TIMEOUT)

# What changes a go.mod does not read go.work, and has to be told where the other modules are.
ROOT     := github.com/ringo-ccl/ringo
SIBLINGS := $(ROOT)=$(CURDIR) $(foreach m,bench sim cuda deploy/ringsched,$(ROOT)/$m=$(CURDIR)/$m)

# All packages; those that make test runs under the race detector; of these, the ones whose tests prove the same without it; and those in which it has
# nothing to see: they start no goroutine, or the ranks of their jobs are processes.
ALL    := $(MODULES:%=./%/...)
RACING := ./allreduce ./mem ./pipeline ./rendezvous/... ./transport/... ./verbs
SAME   := ^$(ROOT)/(rendezvous|transport|verbs)(/|$$)
STILL  := ^$(ROOT)/internal/(tuner|schedule|program|archtest|wire|e2e/.*)$$

# A checkout that git does not trust, as in a container, still builds.
VCS := $(shell git rev-parse HEAD >/dev/null 2>&1 && echo auto || echo false)

# The steps share one machine, on which some tests measure time, and one terminal.
.NOTPARALLEL:

# in-modules runs a command in each module and says so.
define in-modules
@for m in $(1); do echo "== $$m: $(2)"; (cd $$m && $(2)) || exit 1; done
endef

.PHONY: help
help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | while IFS="$$(printf '\t')" read -r t d; do printf '%-16s %s\n' "$$t" "$$d"; done

.PHONY: run
run: build ## measure AllReduce between NP=4 local ranks, with table and plot
	@mkdir -p out
	bin/arbench -np $(NP) --plot out/busbw.png
	@echo "The picture is in out/busbw.png"

.PHONY: build
build: ## build bin/arbench and bin/ringsim; TAGS=cuda for GPUs, see docs/CUDA.md
	@mkdir -p bin
	cd cmd && $(GO) build -buildvcs=$(VCS) $(if $(TAGS),-tags $(TAGS)) -o ../bin ./arbench ./ringsim

.PHONY: test
test: vet ## what must hold before a commit, in three minutes
	@echo "== left to .ci/run: tests that take long, all tests under the race detector, without cgo and without assembly,"
	@echo "   builds for other platforms, and make test-rdma test-cuda test-install"
	CGO_ENABLED=1 $(GO) test -short -race $(TESTFLAGS) $(RACING)
	$(GO) test -short $(TESTFLAGS) $$($(GO) list $(ALL) | grep -Ev '$(SAME)')

.PHONY: test-race
test-race: ## all tests, with the race detector (needs gcc)
	CGO_ENABLED=1 $(GO) test -race $(TESTFLAGS) $$($(GO) list $(ALL) | grep -Ev '$(STILL)')

.PHONY: test-field
test-field: ## jobs on hosts made of namespaces: dead networks, frozen ranks, other jobs, racks, Slurm (root; 4 minutes; Debian, Ubuntu: installs what it needs)
	@internal/testhosts/tools.sh
	$(GO) test $(TESTFLAGS) -count 1 -parallel 8 -p 1 ./internal/e2e/field ./internal/e2e/slurm ./internal/e2e/racks

.PHONY: placement
placement: ## measure what placement hints are worth, for docs/PLACEMENT.md (as test-field; 12 minutes)
	@internal/testhosts/tools.sh
	@mkdir -p out
	$(GO) test $(TESTFLAGS) -count 1 -v ./internal/e2e/racks -report $(CURDIR)/out/placement.csv -healthy 20 -slowed 8
	cd bench && $(GO) run ./scale -plot $(CURDIR)/docs/img/placement.svg -x bytes -y seconds <$(CURDIR)/out/placement.csv

.PHONY: hint-study
hint-study: build ## simulate each policy with and without hints; writes out/hint-study (about 30 minutes, resumable)
	RINGSIM=bin/ringsim sim/internal/hintstudy/simulate.sh out/hint-study
	$(GO) run ./sim/internal/hintstudy out/hint-study

.PHONY: test-faults
test-faults: ## inject 300 faults into running jobs: FAULTS=, SEED= (as test-field; 20 minutes)
	@internal/testhosts/tools.sh
	$(GO) run ./internal/e2e/faults -n $(or $(FAULTS),300) -seed $(or $(SEED),0)

.PHONY: test-rdma
test-rdma: ## the RDMA transport, on real queue pairs in a small virtual machine (Debian, Ubuntu; a few minutes)
	verbs/guest/test.sh

.PHONY: test-cuda
test-cuda: ## buffers on a GPU, with a stand-in for its driver (Debian, Ubuntu; fetches CUDA's headers)
	cuda/test.sh

# Without C and without optimizing, all that links Kubernetes is compiled once, and in less time than the tests would gain.
KUBE     := go.etcd.io/etcd/server/v3 $(addprefix k8s.io/kubernetes/cmd/,kube-apiserver kube-controller-manager kube-scheduler kubectl)
KUBE_ENV := CGO_ENABLED=0 GOFLAGS="-buildvcs=false '-gcflags=all=-N -l -dwarf=false'"

.PHONY: build-kube
build-kube: # all at once, on all processors; the tests link them
	cd deploy/ringsched && $(KUBE_ENV) $(GO) build . $(KUBE)

.PHONY: ringsim-kube
ringsim-kube: ## build bin/ringsim-kube: the real kube-scheduler for ringsim --policy kube (the first time in 10 minutes)
	@mkdir -p bin
	cd sim/kube && $(KUBE_ENV) $(GO) build -o ../../bin ./ringsim-kube

.PHONY: test-kube
test-kube: build-kube ## placement hints on a real control plane of Kubernetes, and its scheduler in simulated time (the first time builds it, in 10 minutes); KUBEFLAGS=-short
	cd deploy/ringsched && $(KUBE_ENV) $(GO) test $(TESTFLAGS) -count 1 $(KUBEFLAGS) ./...
	cd sim/kube && $(KUBE_ENV) $(GO) test $(TESTFLAGS) -count 1 $(KUBEFLAGS) ./...

.PHONY: test-install
test-install: ## release the checkout in a repository of its own, and install it from there
	internal/release/test.sh

.PHONY: test-nocgo
test-nocgo: ## the library's tests as a build without C sees them
	$(call in-modules,.,CGO_ENABLED=0 $(GO) test $(TESTFLAGS) $$($(GO) list ./... | grep -v /e2e/))

.PHONY: test-purego
test-purego: ## the kernels' tests without assembly
	$(call in-modules,.,CGO_ENABLED=0 $(GO) test $(TESTFLAGS) -tags purego ./reduce/...)

.PHONY: cross
cross: $(PLATFORMS:%=cross/%) ## build for the other platforms

.PHONY: $(PLATFORMS:%=cross/%)
$(PLATFORMS:%=cross/%): cross/%:
	$(call in-modules,$(MODULES),CGO_ENABLED=0 GOOS=$(*D) GOARCH=$(*F) $(GO) build -buildvcs=false -o /dev/null ./...)

.PHONY: vet
vet: ## gofmt and go vet
	@echo "== gofmt -l"
	@files=$$(find . -name '*.go' -not -path './.*' -not -path '*/testdata/*' | xargs gofmt -l) && \
	  test -z "$$files" || { echo "not formatted; run gofmt -w on:"; echo "$$files"; exit 1; }
	$(GO) vet $(ALL)

.PHONY: lint
lint: vet ## vet, and staticcheck (which is downloaded)
	$(call in-modules,$(MODULES),$(GO) run $(STATICCHECK) ./...)

.PHONY: fuzz-short
fuzz-short: ## run each fuzz target of all modules for FUZZTIME=60s
	@for f in $$(grep -rl --include='*_test.go' --exclude-dir='.?*' '^func Fuzz' . | sort); do \
	  for target in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' $$f); do \
	    echo "== $$target in $$f for $(FUZZTIME)"; \
	    (cd $$(dirname $$f) && $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) $(TESTFLAGS) .) || exit 1; \
	  done; \
	done

.PHONY: bench
bench: ## measure the kernels beside C, and the layers one by one
	bench/ckernel/compare.sh
	$(GO) test -run '^$$' -bench . -benchmem -benchtime $(BENCHTIME) -timeout 60m ./reduce/... ./transport/... ./allreduce

.PHONY: scale
scale: build ## draw how costs grow with the ranks: 2 to 1,024 processes here, and up to 16,384 in virtual time; 5 minutes
	@mkdir -p out
	cd bench && $(GO) build -o ../out/scale ./scale && $(GO) test ./scale -count 1 -args -ranks 16384 -csv $(CURDIR)/out/law.csv
	for n in 2 4 8 16 32 64 128 256 512 1024; do bin/arbench exec -np $$n --label=false -- out/scale || exit 1; done >out/ranks.csv
	out/scale -plot docs/img/ranks.svg <out/ranks.csv
	out/scale -plot docs/img/law.svg -y seconds <out/law.csv

.PHONY: peers
peers: ## install and build the peers' benchmarks (Open MPI, MPICH, Gloo)
	$(MAKE) -C bench/peers

.PHONY: bench-vs
bench-vs: build peers ## measure beside the peers, in one run: VSFLAGS=, about an hour; --quick is shorter
	@mkdir -p out
	bin/arbench vs -np 2,4,8 -t shm --csv out/vs-shm.csv -J out/vs-shm.json --plot out/vs-shm.svg $(VSFLAGS) | tee out/vs-shm.md
	bin/arbench vs -np 2,4,8 -t tcp --memory registered,ordinary --csv out/vs-tcp.csv -J out/vs-tcp.json --plot out/vs-tcp.svg $(VSFLAGS) | tee out/vs-tcp.md

.PHONY: tidy
tidy: ## write go.mod and go.sum of each module, after a change of what it imports
	@for m in $(MODULES) reduce/_asm deploy/ringsched sim/kube; do echo "== $$m: go mod tidy"; (cd $$m && export GOWORK=off && \
	  $(GO) mod edit $(SIBLINGS:%=-replace=%) && $(GO) mod tidy; status=$$?; \
	  $(GO) mod edit $(foreach s,$(SIBLINGS),-dropreplace=$(firstword $(subst =, ,$(s)))); exit $$status) || exit 1; done

.PHONY: generate
generate: ## write the generated code again
	$(GO) generate ./...

.PHONY: generate-cuda
generate-cuda: ## compile the GPU's kernels (fetches CUDA's compiler)
	cuda/toolkit.sh ptx

.PHONY: generate-check
generate-check: generate ## fail when the committed generated code is out of date
	@git diff --exit-code -- $$(git grep -l '^// Code generated .* DO NOT EDIT\.$$' -- '*.go' '*.s') || \
	  { echo "generated code is out of date; commit what make generate writes"; exit 1; }

.PHONY: release
release: ## VERSION=v0.2.0: write the versions and the changelog, commit, tag; DRYRUN=1 only shows it
	@internal/release/release.sh "$(VERSION)" $(if $(DRYRUN),--dry-run)

.PHONY: clean
clean: ## remove what was built and measured
	rm -rf bin out
