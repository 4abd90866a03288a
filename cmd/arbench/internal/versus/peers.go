package versus

import (
	"slices"
	"strconv"
	"strings"
)

// Peers returns the names of the supported libraries.
func Peers() []string { return []string{"openmpi", "mpich", "gloo", "baidu", "nccl"} }

// Suite builds the benchmark commands for Ringo and the selected peers.
type Suite struct {
	Arbench string   // path of the arbench executable
	Bin     string   // directory of the programs built from bench/peers
	Peers   []string // a subset of Peers()
	Memory  []string // values of arbench --memory to benchmark
	Quick   bool     // skip configurations that rarely win
}

// Commands returns the commands for j, starting with Ringo's.
func (s *Suite) Commands(j Job) []Command {
	var list []Command
	for _, memory := range s.Memory {
		list = append(list, s.ringoCommand(j, memory))
	}
	for _, x := range settings {
		part := x.restrict(j)
		if !slices.Contains(s.Peers, x.library) && x.library != Machine || x.fullOnly && s.Quick || len(part.Sizes) == 0 {
			continue
		}
		c := x.command(s, part, x.name)
		c.Library, c.Config, c.Rows = x.library, x.name, len(part.Sizes)
		list = append(list, c)
	}
	return list
}

func (s *Suite) ringoCommand(j Job, memory string) Command {
	args := []string{s.Arbench, "-np", strconv.Itoa(j.Ranks), "-t", j.Transport, "-C", j.Collective,
		"-d", j.Type, "--mode", j.mode(), "--sizes", strings.Join(j.sizes(), ","),
		"-n", strconv.Itoa(j.Iterations), "-w", strconv.Itoa(j.WarmUp), "--budget", j.Budget.String(), "--repeats", "0",
		"--memory", memory, "-J", "-"}
	if j.Rewrite {
		args = append(args, "--rewrite")
	}
	return Command{Library: Subject, Config: memory, Args: args, Format: Arbench}
}

func (j Job) mode() string {
	if j.Throughput {
		return "throughput"
	}
	return "latency"
}

func (j Job) sizes() []string {
	var list []string
	for _, bytes := range j.Sizes {
		list = append(list, strconv.Itoa(bytes))
	}
	return list
}

// arguments returns the arguments common to all programs in bench/peers.
func (j Job) arguments(label string, more ...string) []string {
	args := append([]string{"--label", label}, more...)
	args = append(args, "--collective", j.Collective, "--type", j.Type, "--mode", j.mode(), "--iters", strconv.Itoa(j.Iterations),
		"--warmup", strconv.Itoa(j.WarmUp), "--budget", strconv.FormatFloat(j.Budget.Seconds(), 'g', -1, 64))
	if j.Rewrite {
		args = append(args, "--rewrite")
	}
	return append(args, j.sizes()...)
}
