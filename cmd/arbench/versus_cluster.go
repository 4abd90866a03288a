package main

import (
	"cmp"
	"net"
	"slices"
	"strconv"

	"github.com/spf13/pflag"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/versus"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/gpuflag"
	"github.com/ringo-ccl/ringo/cuda"
)

// The peers and flags of the reference experiment. The budget is large enough
// not to reduce the number of iterations.
var (
	referencePeers = []string{"nccl", "openmpi", "cuda-openmpi", "baidu"}
	referenceFlags = map[string]string{
		"device": "cuda", "np": "8", "sizes": "256M", "iters": "10", "warmup-iters": "3", "budget": "10m", "limit": "10m",
	}
)

// declareCluster registers the flags for comparisons on GPUs and on several hosts.
func (c *versusOptions) declareCluster(f *cli.Flags) {
	presets := cli.Choice{Noun: "preset", Available: []string{"reference"}}
	f.Add("", "device", "DEVICE", "cpu", "buffer location for all libraries: cpu, or cuda for one GPU per rank",
		func(text string) error {
			kind, err := gpuflag.Kinds.Find(text)
			c.suite.GPU = kind == "cuda"
			return err
		}, gpuflag.Kinds.Complete)
	f.Add("", "hosts", "LIST", "", "hosts to divide the ranks among, starting with this one; -np defaults to one rank each",
		cli.Into(&c.suite.Hosts, cli.Strings), cli.NoCompletion)
	f.Add("", "preset", "NAME", "", "predefined experiment: reference", cli.Into(&c.preset, presets.Find), presets.Complete)
}

// applyPreset sets the flags of the preset that are not on the command line.
func (c *versusOptions) applyPreset(flags *pflag.FlagSet) error {
	if c.preset == "" {
		return nil
	}
	if n := len(c.suite.Hosts); !flags.Changed("np") && strconv.Itoa(n) != referenceFlags["np"] {
		return cli.Usagef("--preset %s needs %s hosts, but --hosts lists %d; add -np for a different layout",
			c.preset, referenceFlags["np"], n)
	}
	if !c.named {
		c.suite.Peers, c.named = referencePeers, true
	}
	for name, value := range referenceFlags {
		if flags.Changed(name) {
			continue
		}
		if err := flags.Set(name, value); err != nil {
			return err
		}
	}
	return nil
}

// completeCluster rejects options that cannot be applied to all libraries on GPUs or several hosts.
func (c *versusOptions) completeCluster(isSet func(name string) bool) error {
	s := &c.suite
	for _, peer := range []string{"nccl", "cuda-openmpi"} {
		if c.named && slices.Contains(s.Peers, peer) {
			if isSet("device") && !s.GPU {
				return cli.Usagef("%s uses GPU memory, so it is not comparable with --device cpu", peer)
			}
			s.GPU = true
		}
	}
	if !s.GPU && len(s.Hosts) == 0 {
		return nil
	}
	auto := []string{versus.Auto}
	if isSet("transport") && !slices.Equal(c.transports, auto) {
		return cli.Usagef("with --hosts or GPUs, each library selects its own transport; omit -t")
	}
	c.transports = auto
	if !isSet("np") {
		c.ranks = []int{max(len(s.Hosts), 2)}
	}
	return cmp.Or(c.checkHosts(), c.checkGPUs())
}

func (c *versusOptions) checkHosts() error {
	hosts := c.suite.Hosts
	if len(hosts) == 0 {
		return nil
	}
	for _, n := range c.ranks {
		if n%len(hosts) != 0 {
			return cli.Usagef("-np %d is not a multiple of the %d hosts", n, len(hosts))
		}
	}
	l, err := net.Listen("tcp", net.JoinHostPort(hosts[0], "0"))
	if err != nil {
		return cli.Usagef("--hosts must start with this host; run arbench vs on %s: %w", hosts[0], err)
	}
	return l.Close()
}

func (c *versusOptions) checkGPUs() error {
	s := &c.suite
	switch {
	case !s.GPU:
		return nil
	case slices.ContainsFunc(s.Cases, func(k workload.Case) bool { return k.Operation != "allreduce" }):
		return cli.Usagef("only allreduce can be compared on GPUs; see -C")
	case s.Options.Mode != bench.Latency || s.Options.Rewrite || slices.Contains(s.Memory, string(bench.HugePages)):
		return cli.Usagef("--mode throughput, --rewrite and --memory huge are not available on GPUs")
	}
	const rule = "all libraries must use the same memory, so Ringo needs one GPU per rank"
	n, err := cuda.Count()
	if err != nil {
		return cli.Usagef("%s: %w", rule, err)
	}
	if local := slices.Max(c.ranks) / max(len(s.Hosts), 1); n < local {
		return cli.Usagef("%s: this host has %d for %d ranks; lower -np or add --hosts", rule, n, local)
	}
	return nil
}
