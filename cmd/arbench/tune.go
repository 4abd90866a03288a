package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
	"github.com/ringo-ccl/ringo/reduce"
)

const tuneHelp = `Measure latency, bandwidth and reduction speed on this host and write a tuning
profile for use with --profile or allreduce.Config. This takes a few seconds.

Under a launcher, also measure the links between hosts, find zones and racks,
and report slow hosts and links. The result orders rings and serves ringo hint.`

// tuneOptions holds the flags of "arbench tune".
type tuneOptions struct {
	output  string // path of the profile; empty for the default
	network string // path of a report from two hosts, or empty
}

// tuneCommand returns the "tune" subcommand.
func tuneCommand() *cobra.Command {
	o := &tuneOptions{}
	c, f := cli.Subcommand("tune", "measure link costs and write a tuning profile", tuneHelp, o.run)
	c.PersistentPreRunE = o.chooseOutput
	cli.RunsAsRank(c, "arbench tune")
	f.AddOutput("o", "output",
		"output file, or - for stdout (default ringo/profile.json in the user configuration directory)",
		&o.output, cli.Files)
	f.Add("", "network", "FILE", "",
		"read network costs from the report of a two-host run of arbench -np 2 -a flat -b 4 -e 4M -f 1024 -J FILE",
		cli.Into(&o.network, cli.String), cli.Files)
	return c
}

// chooseOutput applies the default of -o, and checks the result. It replaces [cli.CheckCommandLine], because
// tune does not read the profile in RINGO_PROFILE, and is the way to renew it.
func (o *tuneOptions) chooseOutput(c *cobra.Command, _ []string) error {
	if o.output == "" {
		dir, err := os.UserConfigDir()
		if err != nil {
			return cli.Usagef("%w; specify a file with -o", err)
		}
		if err := c.Flags().Set("output", filepath.Join(dir, "ringo", "profile.json")); err != nil {
			return err
		}
	}
	return cli.CheckOutputs(c, env.Get("RINGO_TOKEN_FILE"))
}

// run measures the costs and saves the profile. Under a launcher, all ranks measure the links between
// their hosts, and rank 0 does everything else.
func (o *tuneOptions) run(c *cobra.Command) error {
	launcher, err := selflaunch.Detect()
	if err != nil {
		return err
	}
	if err := launcher.AwaitRank(c.Context(), 0); err != nil {
		return err
	}
	runtime.LockOSThread() // child processes are killed when this thread exits (Pdeathsig)

	// Without a launcher, Rank is 0. On the other ranks, profile stays nil.
	var profile *calibration.Profile
	var localCosts strings.Builder // printed after the findings about the network
	if launcher.Rank == 0 {
		profile, err = tune(o.network, &localCosts)
		if err != nil {
			return err
		}
	}
	if launcher.Found && launcher.Ranks > 1 {
		if err := tuneCluster(c.Context(), profile, os.Stderr); err != nil {
			return err
		}
		if launcher.Rank != 0 {
			return nil
		}
	}

	fmt.Fprint(os.Stderr, localCosts.String())
	return saveProfile(profile, o.output, c.OutOrStdout())
}

// saveProfile writes p to the file at path, or to out if path is "-".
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
	p.Name = hostName()

	// The file comes first, so that a wrong one is refused before the measurements.
	if network != "" {
		report, err := readNetworkReport(network)
		if err != nil {
			return nil, err
		}
		p.Network = fitLink(report, p.Network.MessageNS, log, "network")
	}

	tuneLocalLink(&p.Shared, "shared memory", []string{"-t", "shm"}, log)
	tuneLocalLink(&p.Loopback, "loopback", []string{"-t", "tcp", "-a", "flat"}, log)
	p.ReducePSPerByte = reduceCost()
	fmt.Fprintf(log, "%-14s %d ps per byte\n", "reduction", p.ReducePSPerByte)
	return p, p.Validate()
}

// tuneLocalLink updates link from a benchmark with the flags args. If that fails, it logs the error
// and leaves link unchanged.
func tuneLocalLink(link *tuner.Link, name string, args []string, log io.Writer) {
	report, err := measureLocal(args)
	if err != nil {
		fmt.Fprintf(log, "%s: %v; keeping the default costs\n", name, err)
		return
	}
	*link = fitLink(report, link.MessageNS, log, name)
}

// readNetworkReport reads the file of --network.
func readNetworkReport(path string) (*bench.Report, error) {
	content, err := text.ReadFile(path, input.Data)
	if err != nil {
		return nil, err
	}

	var report bench.Report
	decodeErr := json.Unmarshal(content, &report)
	if err := fileversion.Check("report "+path, report.SchemaVersion, bench.SchemaVersion); err != nil {
		return nil, err
	}
	if decodeErr != nil {
		return nil, fmt.Errorf("parse report %s: %w", path, decodeErr)
	}
	if n := len(report.Results); n < 2 {
		return nil, fmt.Errorf("report %s has %d sizes, want at least 2", path, n)
	}
	return &report, nil
}

// measureLocal benchmarks two local ranks at 4 B and 4 MiB, with the additional flags args.
func measureLocal(args []string) (*bench.Report, error) {
	self, err := ranks.Executable()
	if err != nil {
		return nil, err
	}

	// With this factor, 4M is the size that follows 4.
	cmd := exec.Command(self, "-np", "2", "-b", "4", "-e", "4M", "-f", "1048576", "-n", "200",
		"-c", "0", "--mode", "latency", "-J", "-")
	cmd.Args = append(cmd.Args, args...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.SysProcAttr = ranks.SysProcAttr()
	// Omit the launcher's variables so that the child launches its own ranks.
	for _, name := range []string{"PATH", "HOME", "TMPDIR", "LD_LIBRARY_PATH"} {
		cmd.Env = append(cmd.Env, name+"="+os.Getenv(name))
	}

	output, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, lastLine(stderr.Bytes()))
	}

	var report bench.Report
	if err := json.Unmarshal(output, &report); err != nil {
		return nil, err
	}
	if len(report.Results) != 2 {
		return nil, fmt.Errorf("got %d results, want 2", len(report.Results))
	}
	return &report, nil
}

func lastLine(text []byte) []byte {
	lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
	return lines[len(lines)-1]
}

// fitLink derives latency and time per byte from the first and last results of r. It assumes two
// ranks that each send their whole buffer to the other.
func fitLink(r *bench.Report, maxMessageNS int64, log io.Writer, name string) tuner.Link {
	small, large := r.Results[0], r.Results[len(r.Results)-1]
	oneWayNS := int64(small.Quantiles.P50 * 1e3) // quantiles are in microseconds
	link := splitLatency(oneWayNS, maxMessageNS)

	// The time per byte is the slope between the two results.
	extraPS := (large.Quantiles.P50 - small.Quantiles.P50) * 1e6
	extraBytes := max(large.Size-small.Size, 1)
	link.PSPerByte = max(int64(extraPS/float64(extraBytes)), 1)

	fmt.Fprintf(log, "%-14s latency %v, %d ps per byte\n", name, time.Duration(oneWayNS), link.PSPerByte)
	return link
}

// splitLatency returns a link on which a small message takes oneWayNS. The cost model divides that
// time into LatencyNS + 2 × MessageNS, but only the sum was measured. MessageNS is therefore taken to
// be maxMessageNS, unless the two ends would then account for more than half of the time.
func splitLatency(oneWayNS, maxMessageNS int64) tuner.Link {
	messageNS := min(maxMessageNS, oneWayNS/4)
	return tuner.Link{
		MessageNS: messageNS,
		LatencyNS: max(oneWayNS-2*messageNS, 1),
	}
}

// reduceCost measures a memory-bound float32 sum and returns picoseconds per byte.
func reduceCost() int64 {
	const (
		size             = 16 << 20
		attempts         = 5
		defaultPSPerByte = 40 // as in the built-in profile
	)
	sum, err := reduce.Sum.Reducer(reduce.Float32)
	if err != nil {
		return defaultPSPerByte
	}

	a, b := make([]byte, size), make([]byte, size)
	best := time.Duration(math.MaxInt64)
	for range attempts {
		start := time.Now()
		sum.Reduce(a, 0, a, b)
		best = min(best, time.Since(start))
	}

	picoseconds := best.Nanoseconds() * 1000
	return max(picoseconds/size, 1)
}

func hostName() string {
	name, err := os.Hostname()
	if err != nil {
		return "host " + strconv.Itoa(os.Getpid())
	}
	return name
}
