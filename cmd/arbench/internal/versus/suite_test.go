package versus

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// TestCommands checks that every MPI installation is found and gets every case with Ringo's
// parameters, even with --quick.
func TestCommands(t *testing.T) {
	s := Suite{Bin: t.TempDir(), Peers: []string{"openmpi", "mpich", "gloo"}, Quick: true, Options: workload.Options{
		Type: "bfloat16", Iterations: 100, WarmUp: 10, Budget: 250 * time.Millisecond, Mode: bench.Latency, Rewrite: true}}
	for _, operation := range workload.Operations() {
		s.Cases = append(s.Cases, workload.Case{Operation: operation, Bytes: 8}, workload.Case{Operation: operation, Bytes: 1 << 28})
	}
	for name, version := range map[string]string{"openmpi": "Open MPI v4", "new": "Open MPI v5", "mv": "MVAPICH", "i": "Intel"} {
		require.NoError(t, os.WriteFile(filepath.Join(s.Bin, "mpi."+name), []byte("#!/bin/sh\necho "+version), 0o755))
	}
	missing, err := s.Discover(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"gloo"}, missing)
	for _, j := range []Job{{"shm", 2}, {"tcp", 2}} {
		complete := map[string]bool{}
		for _, c := range s.Commands(j) {
			complete[c.library] = complete[c.library] || slices.Equal(c.cases, s.Cases)
			if c.library == ringo {
				assert.Contains(t, c.env[0],
					`"bfloat16","Iterations":100,"WarmUp":10,"Budget":250000000,"Mode":"latency","Rewrite":true`)
				continue
			}
			assert.Contains(t, strings.Join(c.args, " "), "bfloat16 --mode latency --iters 100 --warmup 10 --budget 0.25 --rewrite")
		}
		assert.Equal(t, map[string]bool{ringo: true, "openmpi": true, "openmpi/new": true, "mpich/mv": true}, complete, j)
		assert.False(t, s.Supports("baidu", j), "baidu supports only float32")
	}
}

func TestSettingCovers(t *testing.T) {
	training := workload.Case{Operation: "training"}
	s := Suite{Cases: []workload.Case{scanCase, reduceCase, training}}
	assert.Equal(t, s.Cases[:1], s.cases(setting{to: small}, Job{}))
	assert.Equal(t, s.Cases[1:], s.cases(setting{from: small}, Job{}))
	assert.Equal(t, s.Cases[1:2], s.cases(setting{operations: allReduceOnly}, Job{}))
}

func TestYieldOnlyWhenOversubscribed(t *testing.T) {
	s := Suite{Bin: "bin"}
	assert.Contains(t, s.environment("mpich", Job{"tcp", runtime.NumCPU()}), "LD_PRELOAD=bin/reno.so")
	assert.Contains(t, s.environment("mpich", Job{"tcp", runtime.NumCPU() + 1}), "LD_PRELOAD=bin/reno.so:bin/yield.so")
}
