package versus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// Peers returns the names of the supported libraries. "mpich" includes derivatives such as MVAPICH,
// "othermpi" stands for every unrecognized MPI implementation, and "cuda-openmpi" is Open MPI called
// with device addresses.
func Peers() []string {
	return []string{"openmpi", "mpich", "intelmpi", "othermpi", "gloo", "baidu", "nccl", "cuda-openmpi"}
}

// RankVariable is the environment variable that makes "arbench vs" run Ringo's ranks. It holds
// a [RankConfig] as JSON.
const RankVariable = "ARBENCH_VS_RANK"

// RankConfig configures one of Ringo's ranks.
type RankConfig struct {
	Options   workload.Options
	Transport string
	Memory    bench.MemoryKind
	GPU       bool

	// LocalRanks is the number of ranks that "arbench vs" launches on this host, or 0 if another
	// launcher starts them.
	LocalRanks int
}

// maxMachineRanks is the limit of bench/peers/machine.c.
const maxMachineRanks = 16

// Suite builds the benchmark commands for Ringo and the selected peers.
type Suite struct {
	Arbench string   // path of the arbench executable
	Bin     string   // absolute path of the programs built from bench/peers
	Peers   []string // a subset of Peers()
	Memory  []string // Ringo's memory kinds; the default is unregistered, and also registered except for tcp
	GPU     bool     // buffers are in GPU memory
	Hosts   []string // the first is this host; empty for this host only
	Quick   bool     // skip configurations that rarely win
	Options workload.Options
	Cases   []workload.Case

	installed map[string][]installation // by peer
}

// installation is one build of a peer.
type installation struct{ name, program, launcher string }

// Discover finds the installed peers and returns the selected ones that are missing.
func (s *Suite) Discover(ctx context.Context) (missing []string, err error) {
	s.installed = map[string][]installation{}
	entries, err := os.ReadDir(s.Bin)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		program := filepath.Join(s.Bin, e.Name())
		switch kind, name, _ := strings.Cut(e.Name(), "."); kind {
		case "gloo", machine:
			s.installed[kind] = []installation{{name: kind, program: program}}
		case "mpi":
			version, err := exec.CommandContext(ctx, program, "--version").CombinedOutput()
			if err != nil {
				return nil, fmt.Errorf("%s --version: %w: %.200s; rebuild or remove it", program, err, oneLine(string(version)))
			}
			peer, launcher := mpiFamily(string(version)), filepath.Join(s.Bin, "mpiexec."+name)
			if peer == "openmpi" {
				s.addOpenMPIPrograms(name, launcher, strings.Contains(string(version), "CUDA-aware"))
			}
			if !strings.HasPrefix(name, peer) {
				name = peer + "/" + name
			}
			s.installed[peer] = append(s.installed[peer], installation{name, program, launcher})
		}
	}
	if len(s.Hosts) > 0 && s.installed["openmpi"] == nil {
		return nil, fmt.Errorf("--hosts launches the ranks with Open MPI, which is not in %s; run make peers", s.Bin)
	}
	return slices.DeleteFunc(slices.Clone(s.Peers), func(peer string) bool { return s.installed[peer] != nil }), nil
}

// addOpenMPIPrograms records the peers that run on the named installation of Open MPI.
func (s *Suite) addOpenMPIPrograms(name, launcher string, cudaAware bool) {
	add := func(peer, program string) {
		s.installed[peer] = []installation{{peer, filepath.Join(s.Bin, program+"."+name), launcher}}
	}
	add("nccl", "nccl")
	if cudaAware {
		add("cuda-openmpi", "mpi")
	}
	if cudaAware || !s.GPU {
		add("baidu", "baidu")
	}
}

// mpiFamily returns the peer that a result of MPI_Get_library_version belongs to.
func mpiFamily(version string) string {
	switch {
	case strings.Contains(version, "Open MPI"):
		return "openmpi"
	case strings.Contains(version, "Intel"):
		return "intelmpi"
	case strings.Contains(version, "MPICH"), strings.Contains(version, "MVAPICH"):
		return "mpich"
	}
	return "othermpi"
}

// cases returns the cases of j that x applies to. It omits those with fewer elements than blocks.
func (s *Suite) cases(x setting, j Job) []workload.Case {
	if x.transport != "" && x.transport != j.Transport || x.fullOnly && s.Quick || x.float32Only && s.Options.Type != "float32" {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.Cases), func(c workload.Case) bool {
		return !x.covers(c) || c.Partitioned() && c.Bytes < 4*j.Ranks
	})
}

// Supports reports whether peer has a benchmark for any case of j.
func (s *Suite) Supports(peer string, j Job) bool {
	return slices.ContainsFunc(s.settings(j), func(x setting) bool { return x.peer == peer && len(s.cases(x, j)) > 0 })
}

// Commands returns the commands for j, starting with Ringo's. Call [Suite.Discover] first.
func (s *Suite) Commands(j Job) (list []Command) {
	kinds := s.Memory
	if kinds == nil {
		kinds = []string{string(bench.Unregistered)}
		if j.Transport != "tcp" {
			kinds = append(kinds, string(bench.Registered))
		}
	}
	for _, memory := range kinds {
		list = append(list, s.ringoCommand(memory, j))
	}
	for _, x := range s.settings(j) {
		selected := slices.Contains(s.Peers, x.peer) || x.peer == machine && j.Ranks <= maxMachineRanks
		for _, in := range s.installed[x.peer] {
			if c := s.peerCommand(x, in, j); selected && len(c.cases) > 0 {
				list = append(list, c)
			}
		}
	}
	return list
}

func (s *Suite) ringoCommand(memory string, j Job) Command {
	rank := RankConfig{Options: s.Options, Transport: j.Transport, Memory: bench.MemoryKind(memory), GPU: s.GPU}
	if len(s.Hosts) == 0 {
		rank.LocalRanks = j.Ranks
	}
	config, _ := json.Marshal(rank) // cannot fail

	c := Command{job: j, library: ringo, config: memory, cases: s.cases(setting{}, j), connections: j.Ranks,
		args: []string{s.Arbench, "vs"},
		env:  []string{RankVariable + "=" + string(config)}}
	if len(s.Hosts) > 0 {
		// launch provides the store and its credentials. The peers do not encrypt their payloads either.
		c.env = append(c.env, "RINGO_STORE=", "RINGO_JOB=", "RINGO_TOKEN=", "RINGO_TOKEN_FILE=",
			"RINGO_TLS_CERT=", "RINGO_TLS_KEY=", "RINGO_TLS_CA=", "RINGO_PLAINTEXT=true")
		s.place(&c, s.installed["openmpi"][0].launcher, s.Arbench, "vs")
	}
	return c
}

// forwarded matches the variables that ranks on other hosts inherit, besides Open MPI's own.
var forwarded = regexp.MustCompile(`^((ARBENCH|RINGO|NCCL|UCX|UCC|CUDA)_\w+|LD_LIBRARY_PATH)=`)

// place makes c run program under Open MPI's launcher, with an equal block of ranks on each host. The
// ranks are not bound to cores, because NCCL and Ringo use several threads.
func (s *Suite) place(c *Command, launcher string, program ...string) {
	perHost := c.job.Ranks / max(len(s.Hosts), 1)
	c.hosts = s.Hosts
	c.env = append(c.env, "SLURM_OVERLAP=1") // all libraries run in the allocation at once
	c.args = []string{launcher, "--allow-run-as-root", "--bind-to", "none", "-n", strconv.Itoa(c.job.Ranks),
		"--map-by", fmt.Sprintf("ppr:%d:node:oversubscribe", perHost)}
	if len(s.Hosts) > 0 {
		slots := fmt.Sprint(":", perHost) // with too few slots, Open MPI yields the CPU while it waits
		c.args = append(c.args, "--host", strings.Join(s.Hosts, slots+",")+slots, "-x", workload.ControlVariable)
		for _, variable := range slices.Concat(os.Environ(), c.env) {
			if name := forwarded.FindStringSubmatch(variable); name != nil {
				c.args = append(c.args, "-x", name[1])
			}
		}
	}
	c.args = append(c.args, program...)
}

func (s *Suite) peerCommand(x setting, in installation, j Job) Command {
	o, ranks := s.Options, strconv.Itoa(j.Ranks)
	c := Command{job: j, peer: x.peer, library: in.name, config: x.name, cases: s.cases(x, j), connections: j.Ranks,
		env: append(s.environment(x.peer, j), strings.Fields(x.env)...)}
	switch {
	case j.Transport == Auto:
		s.place(&c, in.launcher, in.program)
	case x.peer == machine:
		c.args, c.connections = []string{in.program, "--np", ranks, "--transport", j.Transport}, 1
	case x.peer == "gloo":
		c.args = []string{in.program, "--np", ranks}
	case x.peer == "openmpi", x.peer == "baidu":
		// --oversubscribe allows more ranks than physical cores, but disables the default binding.
		binding := "core:overload-allowed"
		if j.oversubscribed() {
			binding = "none"
		}
		c.args = []string{in.launcher, "--oversubscribe", "--bind-to", binding, "-n", ranks, in.program}
	default:
		c.args = []string{in.launcher, "-n", ranks, in.program}
	}
	c.args = append(c.args, strings.Fields(fmt.Sprintf("%s --type %s --mode %s --iters %d --warmup %d --budget %g",
		x.flags, o.Type, o.Mode, o.Iterations, o.WarmUp, o.Budget.Seconds()))...)
	if o.Rewrite {
		c.args = append(c.args, "--rewrite")
	}
	return c
}
