package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/reduce"
)

// tuneCommand is "arbench tune", which measures and writes a profile.
func tuneCommand() *cobra.Command {
	var path, network string
	c, f := cli.Subcommand("tune", "measure what messages cost here, for --profile and hints",
		"Measures what messages and bytes cost on this machine, in a few seconds, and\nwrites a cost model for --profile and allreduce.Config.Profile.\n\n"+
			"Under a launcher it measures the links between the hosts too: what leaving a\nhost and a rack costs, for arbench hint and for the order of rings, and which\nhost or link is slower than the others.",
		func(c *cobra.Command) error {
			l, err := findLauncher()
			if err != nil {
				return err
			}
			runtime.LockOSThread() // the kernel ends what is measured when this thread ends
			if path == "" {
				dir, err := os.UserConfigDir()
				if err != nil {
					return cli.Usagef("%w; give a file with -o", err)
				}
				path = filepath.Join(dir, "ringo", "profile.json")
			}
			var p *tuner.Profile
			if l.rank == 0 {
				if p, err = tune(network, os.Stderr); err != nil {
					return err
				}
			}
			if l.found && l.ranks > 1 {
				if err := tuneCluster(c.Context(), p, os.Stderr); err != nil || l.rank != 0 {
					return err
				}
			}
			return saveProfile(p, path, c.OutOrStdout())
		})
	f.Add("o", "output", "FILE", "", "where to write it; - is standard output (ringo/profile.json in the user's configuration directory)", cli.Into(&path, cli.String), cli.Files)
	f.Add("", "network", "FILE", "", "results of arbench -np 2 -a flat -b 4 -e 4M -f 1024 -J FILE between two hosts, to take the network's costs from", cli.Into(&network, cli.String), cli.Files)
	return c
}

func saveProfile(p *tuner.Profile, path string, out io.Writer) error {
	text, err := json.MarshalIndent(p, "", "  ")
	if err != nil {
		return err
	}
	text = append(text, '\n')
	if path == "-" {
		return cli.WriteErr(out.Write(text))
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := renameio.WriteFile(path, text, 0o644); err != nil {
		return err
	}
	return cli.WriteErr(fmt.Fprintf(out, "wrote %s; use it with --profile\n", path))
}

// tune measures every link that this machine has by itself.
func tune(network string, log io.Writer) (*tuner.Profile, error) {
	p := tuner.Default()
	p.Name, p.Cores = hostName(), runtime.NumCPU()
	for _, l := range []struct {
		name string
		args []string
		to   *tuner.Link
	}{
		{"shared memory", []string{"-t", "shm"}, &p.Shared},
		{"loopback", []string{"-t", "tcp", "-a", "flat"}, &p.Loopback},
	} {
		report, err := measureLocal(l.args)
		if err != nil {
			fmt.Fprintf(log, "%s: %v; its default costs stay\n", l.name, err)
			continue
		}
		*l.to = fitLink(report, l.to.MessageNS, log, l.name)
	}
	p.ReducePSPerByte = reduceCost()
	fmt.Fprintf(log, "%-14s %d ps per byte\n", "addition", p.ReducePSPerByte)
	if network != "" {
		text, err := os.ReadFile(network)
		if err != nil {
			return nil, err
		}
		var report bench.Report
		if err := json.Unmarshal(text, &report); err != nil {
			return nil, fmt.Errorf("%s holds no results: %w", network, err)
		}
		if n := len(report.Results); n < 2 {
			return nil, fmt.Errorf("%s holds results of %d sizes; two are needed", network, n)
		}
		p.Network = fitLink(report, p.Network.MessageNS, log, "network")
	}
	return p, p.Validate()
}

// measureLocal runs two ranks of this program at two sizes.
func measureLocal(args []string) (report bench.Report, err error) {
	self, err := os.Executable()
	if err != nil {
		return report, err
	}
	args = append([]string{"-np", "2", "-b", "4", "-e", "4M", "-f", "1048576", "-n", "200", "-c", "0", "--mode", "latency", "-J", "-"}, args...)
	cmd := exec.Command(self, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.SysProcAttr = ranks.SysProcAttr()
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME"), "TMPDIR=" + os.Getenv("TMPDIR"), "LD_LIBRARY_PATH=" + os.Getenv("LD_LIBRARY_PATH")} // without the launcher's
	text, err := cmd.Output()
	if err != nil {
		return report, fmt.Errorf("%w: %s", err, lastLine(stderr.Bytes()))
	}
	if err := json.Unmarshal(text, &report); err != nil {
		return report, err
	}
	if len(report.Results) != 2 {
		return report, fmt.Errorf("%d results of two sizes", len(report.Results))
	}
	return report, nil
}

func lastLine(text []byte) []byte {
	lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
	return lines[len(lines)-1]
}

// fitLink takes latency and time per byte from a small and a large size: of an
// exchange between two ranks, in which each sends all it has to the other.
func fitLink(r bench.Report, message int64, log io.Writer, name string) tuner.Link {
	small, large := r.Results[0], r.Results[len(r.Results)-1]
	total := int64(small.Quantiles.P50 * 1e3)
	l := tuner.Link{MessageNS: min(message, total/4)}
	l.LatencyNS = max(total-2*l.MessageNS, 1)
	l.PSPerByte = max(int64((large.Quantiles.P50-small.Quantiles.P50)*1e6/float64(max(large.Size-small.Size, 1))), 1)
	fmt.Fprintf(log, "%-14s %v for a few bytes, %d ps per byte\n", name, time.Duration(total), l.PSPerByte)
	return l
}

// reduceCost is the time in picoseconds to add a byte to another, from memory.
func reduceCost() int64 {
	const n = 16 << 20
	a, b := make([]byte, n), make([]byte, n)
	kernel, err := reduce.Sum.Kernel(reduce.Float32)
	if err != nil {
		return 40
	}
	best := time.Duration(1 << 62)
	for range 5 {
		start := time.Now()
		kernel(a, a, b)
		best = min(best, time.Since(start))
	}
	return max(int64(best)*1000/n, 1)
}

func hostName() string {
	name, err := os.Hostname()
	if err != nil {
		return "host " + strconv.Itoa(os.Getpid())
	}
	return name
}
