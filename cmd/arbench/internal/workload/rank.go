package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// RankVariable is the environment variable that makes "arbench vs" run Ringo's ranks. It holds
// a [RankConfig] as JSON.
const RankVariable = "ARBENCH_VS_RANK"

// AutoTransport is the transport of a job in which each library makes its own choice.
const AutoTransport = "auto"

// RankConfig configures one of Ringo's ranks.
type RankConfig struct {
	Options   Options
	Transport string // "shm", "tcp" or AutoTransport
	Memory    bench.MemoryKind
	GPU       bool
	Tuning    allreduce.Tuning `json:",omitzero"`
	Sites     string           `json:",omitempty"` // if not empty, the zone of each rank as a digit, which it passes to Join

	// LocalRanks is the number of ranks that "arbench vs" launches on this host, or 0 if another
	// launcher starts them.
	LocalRanks int
}

// RunRanks runs Ringo's side of a comparison: one rank, all ranks, or the parent of local ranks.
// encoded is the value of [RankVariable], which those ranks inherit. Even success may be returned as
// a cli.Status, which only sets the exit status.
func RunRanks(encoded string) error {
	var c RankConfig
	if err := json.Unmarshal([]byte(encoded), &c); err != nil {
		return fmt.Errorf("%s: %w", RankVariable, err)
	}
	ctx := context.Background()

	if c.Options.OneProcess {
		return runGoroutines(ctx, c)
	}
	if c.LocalRanks > 0 && !selflaunch.IsChild() {
		job := selflaunch.Job{Program: "arbench", Args: []string{"vs"}, Ranks: c.LocalRanks}
		return cli.Status(job.Run(ctx))
	}

	launcher, err := selflaunch.Detect()
	if err != nil {
		return err
	}
	if err := launcher.AwaitRank(ctx, 0); err != nil {
		return err
	}
	status := launcher.RunRank("arbench", func() error {
		if err := bindRank(launcher.Rank); err != nil {
			return err
		}
		if err := labelRank(c.Sites, launcher.Rank); err != nil {
			return err
		}
		return runRank(ctx, c, allreduce.Config{}, cuda.OpenLocal)
	})
	return cli.Status(status)
}

// runGoroutines runs all ranks in this process. If a rank fails, it returns without waiting for the others,
// which may be blocked in the barrier or on the GPU. The caller must then exit.
func runGoroutines(ctx context.Context, c RankConfig) error {
	store := rendezvous.NewMemory()
	openFirstGPU := func() (cuda.Device, error) { return cuda.Open(0) }

	results := make(chan error, c.LocalRanks)
	for rank := range c.LocalRanks {
		config := allreduce.Config{Rank: rank, WorldSize: c.LocalRanks, Store: store}
		go func() { results <- runRank(ctx, c, config, openFirstGPU) }()
	}
	for range c.LocalRanks {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

// bindRank applies the job's binding, if it has one that is not yet in effect.
func bindRank(rank int) error {
	binding := os.Getenv(BindingVariable)
	if binding == "" {
		return nil
	}

	cpus, err := cpusOfRank(binding, rank)
	if err != nil {
		return err
	}
	return restartOn(cpus)
}

// labelRank sets the location of the rank as a user would, if sites is not empty; see RankConfig.Sites.
func labelRank(sites string, rank int) error {
	if rank >= len(sites) {
		return nil
	}
	return os.Setenv("RINGO_PLACE", "zone="+sites[rank:rank+1])
}

// runRank runs one of Ringo's ranks. config says how it finds the others. Apart from forcing TCP and
// c.Tuning, it uses the default settings.
func runRank(ctx context.Context, c RankConfig, config allreduce.Config, openGPU func() (cuda.Device, error)) (err error) {
	config.Tuning = c.Tuning
	if c.Transport == "tcp" {
		config.Drivers = []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.1"})}
		config.Plaintext = true
		config.Tuning.DisablePeerAccess = true
	}

	var device reduce.Device
	bufferLocation := HostMemory
	if c.GPU {
		gpu, err := openGPU()
		if err != nil {
			return err
		}
		defer gpu.Close()
		config.Device = gpu
		device = gpu
		bufferLocation = gpu.PCI()
	}

	g, err := allreduce.Join(ctx, config)
	if err != nil {
		return err
	}
	defer func() {
		closeErr := g.Close()
		err = cmp.Or(err, closeErr) // Close repeats the error of an aborted group
	}()

	info := g.Info()
	version := "Ringo " + allreduce.Version
	if c.Transport == AutoTransport {
		version += " over " + info.Transport
	} else if info.Transport != c.Transport {
		return fmt.Errorf("transport is %s, want %s: %s", info.Transport, c.Transport, info.Reason)
	}

	// The files of the barrier and the line are removed once all ranks have connected.
	barrier, err := OpenBarrier(os.Getenv(BarrierVariable), g.Rank(), g.Size(), c.Options.ranksPerProcess(g.Size()))
	if err != nil {
		return err
	}
	defer barrier.Close()
	line, err := OpenLine(os.Getenv(LineVariable), g.Rank())
	if err != nil {
		return err
	}
	defer line.Close()

	control, err := Dial(ctx, g.Rank(), bufferLocation, version)
	if err != nil {
		return err
	}
	defer control.Close()

	requests, err := keepAwake(control)
	if err != nil {
		return err
	}
	return Serve(ctx, g, c.Options, c.Memory, device, barrier, line, requests)
}
