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
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/reduce"
)

// tuneCommand returns the "tune" subcommand.
func tuneCommand() *cobra.Command {
	var path, network string
	c, f := cli.Subcommand("tune", "measure link costs and write a tuning profile",
		`Measure latency, bandwidth and reduction speed on this host and write a tuning
profile for use with --profile or allreduce.Config. This takes a few seconds.

Under a launcher, also measure the links between hosts and racks, and report
slow hosts and links. These costs are used by ringo hint and to order rings.`,
		func(c *cobra.Command) error {
			l, err := selflaunch.Detect()
			if err != nil {
				return err
			}
			runtime.LockOSThread() // child processes are killed when this thread exits (Pdeathsig)
			if path == "" {
				dir, err := os.UserConfigDir()
				if err != nil {
					return cli.Usagef("%w; specify a file with -o", err)
				}
				path = filepath.Join(dir, "ringo", "profile.json")
			}
			var p *calibration.Profile
			if l.Rank == 0 {
				if p, err = tune(network, os.Stderr); err != nil {
					return err
				}
			}
			if l.Found && l.Ranks > 1 {
				if err := tuneCluster(c.Context(), p, os.Stderr); err != nil || l.Rank != 0 {
					return err
				}
			}
			return saveProfile(p, path, c.OutOrStdout())
		})
	f.Add("o", "output", "FILE", "",
		"output file, or - for stdout (default ringo/profile.json in the user configuration directory)",
		cli.Into(&path, cli.String), cli.Files)
	f.Add("", "network", "FILE", "",
		"read network costs from the report of a two-host run of arbench -np 2 -a flat -b 4 -e 4M -f 1024 -J FILE",
		cli.Into(&network, cli.String), cli.Files)
	return c
}

func saveProfile(p *calibration.Profile, path string, out io.Writer) error {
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

// tune measures the local link and reduction costs. network optionally names a report from which to
// derive the network costs.
func tune(network string, log io.Writer) (*calibration.Profile, error) {
	p := calibration.Default()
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
			fmt.Fprintf(log, "%s: %v; keeping the default costs\n", l.name, err)
			continue
		}
		*l.to = fitLink(report, l.to.MessageNS, log, l.name)
	}
	p.ReducePSPerByte = reduceCost()
	fmt.Fprintf(log, "%-14s %d ps per byte\n", "reduction", p.ReducePSPerByte)
	if network != "" {
		text, err := os.ReadFile(network)
		if err != nil {
			return nil, err
		}
		var report bench.Report
		if err := json.Unmarshal(text, &report); err != nil {
			return nil, fmt.Errorf("parse report %s: %w", network, err)
		}
		if n := len(report.Results); n < 2 {
			return nil, fmt.Errorf("report %s has %d sizes, want at least 2", network, n)
		}
		p.Network = fitLink(report, p.Network.MessageNS, log, "network")
	}
	return p, p.Validate()
}

// measureLocal benchmarks two local ranks at a small and a large size.
func measureLocal(args []string) (report bench.Report, err error) {
	self, err := os.Executable()
	if err != nil {
		return report, err
	}
	args = append([]string{"-np", "2", "-b", "4", "-e", "4M", "-f", "1048576", "-n", "200",
		"-c", "0", "--mode", "latency", "-J", "-"}, args...)
	cmd := exec.Command(self, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.SysProcAttr = ranks.SysProcAttr()
	// Omit the launcher's variables so that the child launches its own ranks.
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME"),
		"TMPDIR=" + os.Getenv("TMPDIR"), "LD_LIBRARY_PATH=" + os.Getenv("LD_LIBRARY_PATH")}
	text, err := cmd.Output()
	if err != nil {
		return report, fmt.Errorf("%w: %s", err, lastLine(stderr.Bytes()))
	}
	if err := json.Unmarshal(text, &report); err != nil {
		return report, err
	}
	if len(report.Results) != 2 {
		return report, fmt.Errorf("got %d results, want 2", len(report.Results))
	}
	return report, nil
}

func lastLine(text []byte) []byte {
	lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
	return lines[len(lines)-1]
}

// fitLink derives latency and time per byte from the first and last results of r. It assumes two
// ranks that each send their whole buffer to the other.
func fitLink(r bench.Report, message int64, log io.Writer, name string) tuner.Link {
	small, large := r.Results[0], r.Results[len(r.Results)-1]
	total := int64(small.Quantiles.P50 * 1e3)
	l := tuner.Link{MessageNS: min(message, total/4)}
	l.LatencyNS = max(total-2*l.MessageNS, 1)
	l.PSPerByte = max(int64((large.Quantiles.P50-small.Quantiles.P50)*1e6/float64(max(large.Size-small.Size, 1))), 1)
	fmt.Fprintf(log, "%-14s latency %v, %d ps per byte\n", name, time.Duration(total), l.PSPerByte)
	return l
}

// reduceCost measures a memory-bound float32 sum and returns picoseconds per byte.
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
