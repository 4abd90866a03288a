package versus

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
)

// Collectives returns the collectives that the programs in bench/peers support.
func Collectives() []string { return []string{"allreduce", "reducescatter", "allgather", "broadcast"} }

// setting is one configuration of a peer. To save time it is limited to the jobs and sizes at which
// it is competitive.
type setting struct {
	library, name string
	transport     string   // empty: any
	collectives   []string // empty: any
	types         []string // empty: any
	from, to      int      // sizes in bytes; 0 means no limit
	fullOnly      bool     // skipped with --quick
	command       func(s *Suite, j Job, label string) Command
}

// Size boundaries used in settings.
const (
	small  = 64 << 10
	medium = 1 << 20
	large  = 16 << 20
)

var (
	allReduceOnly      = []string{"allreduce"}
	float32Only        = []string{"float32"}
	mpichDoubling      = "MPIR_CVAR_ALLREDUCE_INTRA_ALGORITHM=recursive_doubling"
	mpichReleaseGather = "MPIR_CVAR_ALLREDUCE_POSIX_INTRA_ALGORITHM=release_gather"
	seg64k             = []string{"UCX_TCP_TX_SEG_SIZE=64k", "UCX_TCP_RX_SEG_SIZE=64k"}
)

// settings lists each peer's default configuration and the tuned ones known to win at some size.
var settings = []setting{
	{library: "openmpi", name: "default", transport: "shm", command: openmpi(openmpiShm)},
	{library: "openmpi", name: "segmented64k+huge", transport: "shm", collectives: allReduceOnly,
		from: small + 1, command: openmpi(tuned(openmpiShm, 5, 64<<10), "--huge")},
	{library: "openmpi", name: "ucx", transport: "shm", to: medium, command: openmpi(ucx("posix,cma,self"))},
	{library: "openmpi", name: "doubling", transport: "shm", collectives: allReduceOnly,
		to: small, fullOnly: true, command: openmpi(tuned(openmpiShm, 3, 0))},
	{library: "openmpi", name: "sm", transport: "shm", to: small, fullOnly: true,
		command: openmpi(append([]string{"--mca", "coll", "sm,basic,self,libnbc,inter"}, openmpiShm...))},
	{library: "mpich", name: "default+huge", transport: "shm", command: mpich(nil, "--huge")},
	{library: "mpich", name: "doubling", transport: "shm", collectives: allReduceOnly,
		to: small, command: mpich([]string{mpichDoubling})},
	{library: "mpich", name: "release_gather", transport: "shm", collectives: allReduceOnly,
		to: small, fullOnly: true, command: mpich([]string{mpichReleaseGather})},

	{library: "openmpi", name: "default", transport: "tcp", command: openmpi(openmpiTCP)},
	{library: "openmpi", name: "segmented1m+huge", transport: "tcp", collectives: allReduceOnly,
		from: small + 1, command: openmpi(tuned(openmpiTCP, 5, 1<<20), "--huge")},
	{library: "openmpi", name: "ucx", transport: "tcp", to: small, command: openmpi(ucx("tcp,self"))},
	{library: "openmpi", name: "doubling", transport: "tcp", collectives: allReduceOnly,
		to: small, fullOnly: true, command: openmpi(tuned(openmpiTCP, 3, 0))},
	{library: "mpich", name: "default", transport: "tcp", to: large, command: mpich(mpichTCP)},
	{library: "mpich", name: "doubling", transport: "tcp", collectives: allReduceOnly,
		to: small, command: mpich(append([]string{mpichDoubling}, mpichTCP...))},
	{library: "mpich", name: "segments64k", transport: "tcp", to: large, fullOnly: true,
		command: mpich(append(seg64k, mpichTCP...))},
	{library: "gloo", name: "new_ring", transport: "tcp", collectives: allReduceOnly, command: gloo("new_ring")},
	{library: "gloo", name: "halving_doubling", transport: "tcp", collectives: allReduceOnly,
		types: float32Only, fullOnly: true, command: gloo("halving_doubling")},
	{library: "gloo", name: "new_bcube", transport: "tcp", collectives: allReduceOnly,
		from: small, to: large, fullOnly: true, command: gloo("new_bcube")},
	{library: "gloo", name: "ring", transport: "tcp", collectives: allReduceOnly,
		types: float32Only, to: small, fullOnly: true, command: gloo("ring")},
	{library: "gloo", name: "default", transport: "tcp", collectives: []string{"allgather", "broadcast"},
		command: gloo("new_ring")},

	{library: "baidu", name: "original", collectives: allReduceOnly, types: float32Only,
		to: large, fullOnly: true, command: baidu()},
	{library: "baidu", name: "in-place", collectives: allReduceOnly, types: float32Only, to: large, command: baidu("--in-place")},
	{library: "nccl", name: "nccl-tests", collectives: allReduceOnly, command: nccl},

	{library: Machine, name: "limit", collectives: allReduceOnly, types: float32Only, command: machine},
}

// Machine is the pseudo-library that measures the lower bound; see bench/peers/machine.c.
const Machine = "machine"

func machine(s *Suite, j Job, label string) Command {
	path, missing := s.program("machine", "")
	if j.Ranks > 16 {
		missing = "supports at most 16 ranks"
	}
	return Command{Args: append([]string{path, "--np", strconv.Itoa(j.Ranks), "--transport", j.Transport},
		j.arguments(label)...), Missing: missing}
}

// restrict returns j with only the sizes that x applies to, which may be none.
func (x *setting) restrict(j Job) Job {
	matches := func(list []string, name string) bool { return len(list) == 0 || slices.Contains(list, name) }
	sizes := j.Sizes
	j.Sizes = nil
	if x.transport != "" && x.transport != j.Transport || !matches(x.collectives, j.Collective) || !matches(x.types, j.Type) {
		return j
	}
	for _, bytes := range sizes {
		if bytes >= x.from && (x.to == 0 || bytes <= x.to) {
			j.Sizes = append(j.Sizes, bytes)
		}
	}
	return j
}

var (
	openmpiShm = []string{"--mca", "pml", "ob1", "--mca", "btl", "vader,self"}
	openmpiTCP = []string{"--mca", "pml", "ob1", "--mca", "btl", "tcp,self", "--mca", "btl_tcp_if_include", "lo"}
	mpichTCP   = []string{"MPIR_CVAR_NOLOCAL=1", "UCX_TLS=tcp,self", "UCX_NET_DEVICES=lo"}
)

// tuned returns the flags that force an Open MPI algorithm: 3 is recursive doubling and 5 is the
// segmented ring.
func tuned(transport []string, algorithm, segment int) []string {
	return append([]string{"--mca", "coll_tuned_use_dynamic_rules", "1",
		"--mca", "coll_tuned_allreduce_algorithm", strconv.Itoa(algorithm),
		"--mca", "coll_tuned_allreduce_algorithm_segmentsize", strconv.Itoa(segment)}, transport...)
}

func ucx(tls string) []string {
	return []string{"--mca", "pml", "ucx", "--mca", "pml_ucx_tls", "any",
		"--mca", "pml_ucx_devices", "any", "-x", "UCX_TLS=" + tls}
}

// program returns the path of a program from bench/peers. If it or its launcher is not installed,
// missing holds installation instructions.
func (s *Suite) program(name, launcher string) (path, missing string) {
	path = filepath.Join(s.Bin, name)
	if _, err := os.Stat(path); err != nil {
		return path, "run make -C bench/peers to install it and build " + path
	}
	if launcher != "" {
		if _, err := exec.LookPath(launcher); err != nil {
			return path, launcher + " is not on PATH; run make -C bench/peers to install it"
		}
	}
	return path, ""
}

func openmpi(mca []string, more ...string) func(*Suite, Job, string) Command {
	return onOpenMPI("mpi.openmpi", func(string) []string { return mca }, more)
}

func baidu(more ...string) func(*Suite, Job, string) Command {
	return onOpenMPI("baidu.openmpi", func(transport string) []string {
		if transport == "tcp" {
			return openmpiTCP
		}
		return openmpiShm
	}, more)
}

// onOpenMPI builds a command for Open MPI's mpirun, which needs explicit permission to run as root
// or to oversubscribe.
func onOpenMPI(program string, mca func(transport string) []string, more []string) func(*Suite, Job, string) Command {
	return func(s *Suite, j Job, label string) Command {
		path, missing := s.program(program, "mpirun.openmpi")
		args := []string{"mpirun.openmpi", "-np", strconv.Itoa(j.Ranks)}
		if j.Ranks > 2 {
			args = append(args, "--oversubscribe", "--mca", "mpi_yield_when_idle", "1")
		}
		args = append(append(args, mca(j.Transport)...), path)
		c := Command{Args: append(args, j.arguments(label, more...)...), Missing: missing}
		if os.Geteuid() == 0 {
			c.Env = []string{"OMPI_ALLOW_RUN_AS_ROOT=1", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1"}
		}
		return c
	}
}

func mpich(env []string, more ...string) func(*Suite, Job, string) Command {
	return func(s *Suite, j Job, label string) Command {
		path, missing := s.program("mpi.mpich", "mpirun.mpich")
		c := Command{Env: slices.Clone(env), Missing: missing,
			Args: append([]string{"mpirun.mpich", "-np", strconv.Itoa(j.Ranks), path}, j.arguments(label, more...)...)}
		if j.Ranks > runtime.NumCPU() { // MPICH polls without yielding; see bench/peers/yield.c
			c.Env = append(c.Env, "LD_PRELOAD="+filepath.Join(s.Bin, "yield.so"))
		}
		return c
	}
}

func gloo(algorithm string) func(*Suite, Job, string) Command {
	return func(s *Suite, j Job, label string) Command {
		path, missing := s.program("gloo", "")
		return Command{Args: append([]string{path, "--np", strconv.Itoa(j.Ranks), "--alg", algorithm}, j.arguments(label)...),
			Missing: missing}
	}
}
