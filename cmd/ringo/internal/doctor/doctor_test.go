package doctor

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/gpustate"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// cluster returns the report of three healthy hosts with 8 GPUs, 8 NICs and one rank each.
func cluster(t testing.TB) *Report {
	topology, err := os.ReadFile("../../../../internal/net/topo/testdata/switch-per-gpu.json")
	require.NoError(t, err)

	r := &Report{Format: format, WorldSize: 3}
	for rank := range r.WorldSize {
		address := netip.MustParsePrefix(fmt.Sprintf("10.0.0.%d/24", rank+1))
		k := Rank{
			Rank:      rank,
			Done:      true,
			Transport: "verbs",
			Network:   "eth0 10.0.0.1/24",
			NIC:       "mlx5_0:1",
			GPUPath:   gpuDirect,
			System: System{
				Host:       fmt.Sprint("node", rank),
				Ringo:      "1",
				CPUs:       1,
				Limits:     Limits{Files: 1024, Locked: unlimited, AddressSpace: unlimited, FileSize: unlimited},
				Interfaces: []Interface{{Name: "eth0", Address: address, MTU: 9000}},
			},
		}

		require.NoError(t, json.Unmarshal(topology, &k.Topology))
		for i := range k.Topology.Ports {
			k.Topology.Ports[i].MTU = maxRDMAMTU
		}
		k.GPU = k.Topology.GPUs[0].Address
		k.GPUs = []cuda.GPU{{PCI: k.GPU}}
		k.NVML.GPUs = map[string]gpustate.GPU{k.GPU: {NVLinks: 18}}
		r.Ranks = append(r.Ranks, k)
	}
	return r
}

// reload returns r after a round trip through JSON, and its text.
func reload(t *testing.T, r *Report) (*Report, string) {
	var data, text bytes.Buffer
	require.NoError(t, r.WriteJSON(&data))
	r, err := Load(&data)
	require.NoError(t, err)
	require.NoError(t, r.WriteText(&text, 0))

	assertFitsTerminal(t, r)
	return r, text.String()
}

func assertFitsTerminal(t *testing.T, r *Report) {
	const width = 80
	var text bytes.Buffer
	require.NoError(t, r.WriteText(&text, width))
	for line := range strings.SplitSeq(text.String(), "\n") {
		assert.LessOrEqual(t, utf8.RuneCountInString(line), width, line)
	}
}

func TestSummaryNamesTransport(t *testing.T) {
	r := cluster(t)
	for i := range r.Ranks {
		r.Ranks[i].Transport = "tcp"
		r.Ranks[i].Reason = "shm: no two ranks share a host"
	}
	_, text := reload(t, r)
	assert.Regexp(t, `\ntransport +tcp \(shm: no two ranks share a host\)\n`, text)
}

func TestHealthyCluster(t *testing.T) {
	r, text := reload(t, cluster(t))
	assert.Empty(t, r.Findings)
	assert.Contains(t, text, "mlx5_0:1, 400 Gbit/s, MTU 4096, PIX")
}

func TestProblems(t *testing.T) {
	damageByFinding := map[string]func(*Rank){
		"did not finish": func(k *Rank) { k.Done = false },
		"Ringo's version is 2, but 1 on ranks 0, 2 (node0, node2)": func(k *Rank) { k.Ringo = "2" },
		"open files are limited to 64":                             func(k *Rank) { k.Limits.Files = 64 },
		"locked memory is limited to 64K":                          func(k *Rank) { k.Limits.Locked = 64 << 10 },
		"the MTU on 10.0.0.0/24 is 1500, but 9000":                 func(k *Rank) { k.Interfaces[0].MTU = 1500 },
		"the smallest RDMA MTU is 1024, but 4096":                  func(k *Rank) { k.Topology.Ports[3].MTU = 1024 },
		"RDMA capacity is 2800 Gbit/s over 7 ports":                func(k *Rank) { k.Topology.Ports[3].Rate = 100 },
		"a GPU is missing":                                         func(k *Rank) { k.NoGPU = "no driver" },
		"RDMA port mlx5_0:1 is unusable: denied": func(k *Rank) {
			k.Topology.Ports = []topo.Port{{Device: "mlx5_0", Number: 1, Unusable: "denied"}}
		},
		"collectives on registered GPU memory gave wrong results with GPUDirect RDMA": func(k *Rank) {
			k.Tests = []Test{{GPU: true, Memory: bench.Registered, Wrong: 1}}
		},
		"mlx5_0:1 counted symbol_error": func(k *Rank) {
			k.Counters = []bench.NetworkCounter{{Device: "mlx5_0:1", Name: "symbol_error"}}
		},
		"falling back: no memory\n  fix: add some": func(k *Rank) {
			k.Log = []Event{{slog.LevelWarn, "falling back", map[string]string{"cause": "no memory; add some", "code": "registration"}}}
		},
	}

	for want, damage := range damageByFinding {
		r := cluster(t)
		damage(&r.Ranks[1])
		r, text := reload(t, r)
		assert.Contains(t, text, "PROBLEM on rank 1 (node1): "+want)
		assert.ErrorIs(t, r.Err(), ErrProblems)
	}
}

func TestNotes(t *testing.T) {
	testenv.Long(t)
	changeByFinding := map[string]func(*Rank){
		"but RINGO_IB_TC is not":        func(k *Rank) { k.Environment = []string{"NCCL_IB_TC=106"} },
		"no PCI switch (distance SYS)":  func(k *Rank) { k.NIC = "mlx5_7:1" },
		"1 whole CPU for 2 ranks":       func(k *Rank) { k.MachineRanks, k.MachineCPUs = 2, 1 },
		"several ranks share a GPU":     func(k *Rank) { k.Host = "node0" },
		"GPUDirect RDMA was not tested": func(k *Rank) { k.Transport = "shm" },
		"spare:1 is unusable": func(k *Rank) {
			k.Topology.Ports = append(k.Topology.Ports, topo.Port{Device: "spare", Number: 1, Unusable: "down"})
		},
	}

	for want, change := range changeByFinding {
		r := cluster(t)
		change(&r.Ranks[1])
		r, text := reload(t, r)
		assert.Contains(t, text, want)
		assert.NoError(t, r.Err(), text)
	}
}

// TestSavedReports checks that each report in testdata yields its recorded findings and NICs.
func TestSavedReports(t *testing.T) {
	paths, _ := filepath.Glob("testdata/*.json")
	require.NotEmpty(t, paths)
	for _, path := range paths {
		data, err := os.ReadFile(path)
		require.NoError(t, err)
		var saved Report
		require.NoError(t, json.Unmarshal(data, &saved))
		r, _ := reload(t, &saved)
		assert.Equal(t, saved.Findings, r.Findings, path)

		checkAssignedNICs(t, r, path)
	}
}

// checkAssignedNICs checks that each host's recorded topology still gives its ranks their recorded NICs.
func checkAssignedNICs(t *testing.T, r *Report, path string) {
	for _, host := range r.classify(func(k *Rank) string { return k.Host }) {
		if host.first.NIC == "" || host.first.GPU == "" { // without GPUs, the NIC depends on CPU binding
			continue
		}

		var local []extension.Affinity
		for _, rank := range host.ranks {
			local = append(local, extension.Affinity{GPU: r.find(rank).GPU})
		}
		assignments, err := host.first.Topology.Assign(local)
		require.NoError(t, err)
		for i, rank := range host.ranks {
			assert.Equal(t, r.find(rank).NIC, assignments[i].Port.String(), "%s, rank %d", path, rank)
		}
	}
}

func TestBlockedStepIsAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &probe{Config: Config{Timeout: time.Minute}}
		release := make(chan error)
		defer close(release)

		// The step ignores its context, so it is abandoned after the timeout and the 5 s of grace.
		ok := p.do(t.Context(), stepGPU, func(context.Context) error { return <-release })
		assert.False(t, ok)
		assert.Equal(t, []Failure{{stepGPU, "no response for 1m5s"}}, p.snapshot().Failures)
	})
}

// TestCollect has four ranks. Rank 0 collects and is already done, rank 1 finishes, rank 2 crashes and
// rank 3 never starts.
func TestCollect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		x := &exchange{store: &rdzv.Handle{Store: rendezvous.NewMemory()}}
		defer x.store.Close()

		const worldSize, started = 4, 3
		for rank := range started {
			require.NoError(t, x.publish(ctx, Rank{Rank: rank, Done: rank == 0}))
		}
		collected := make(chan []Rank)
		go func() { collected <- x.collect(ctx, worldSize) }()
		synctest.Wait() // collect has seen the first observations and waits for ranks 1 and 2

		// Rank 1 finishes, and the key of rank 2 disappears as it would after a crash.
		require.NoError(t, x.publish(ctx, Rank{Rank: 1, Done: true}))
		_, err := x.store.Txn(ctx, nil, rendezvous.Delete(rankKey(2)))
		require.NoError(t, err)

		// Rank 2 keeps its first observations. Ranks 0 and 3 are left out.
		assert.Equal(t, []Rank{{Rank: 1, Done: true}, {Rank: 2}}, <-collected)
	})
}

func FuzzLoad(f *testing.F) {
	seed, err := json.Marshal(cluster(f))
	require.NoError(f, err)
	f.Add(seed)
	seed, err = json.Marshal(qualified(f))
	require.NoError(f, err)
	f.Add(seed)
	f.Add([]byte(`{"format": "` + format + `", "world_size": 2, "ranks": [null, {"rank": 1, "tests": [{}]}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := Load(bytes.NewReader(data)); err == nil {
			assert.NoError(t, r.WriteText(io.Discard, 80))
		}
	})
}
