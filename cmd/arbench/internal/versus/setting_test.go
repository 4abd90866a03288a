package versus

import (
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func jobOf(transport, collective, typ string, ranks int) Job {
	return Job{Ranks: ranks, Transport: transport, Collective: collective, Type: typ, Sizes: []int{4, 1 << 20, 256 << 20},
		Iterations: 100, WarmUp: 10, Budget: 250 * time.Millisecond}
}

// TestSameParameters checks that Ringo and its peers get the same sizes and iteration limits.
func TestSameParameters(t *testing.T) {
	s := Suite{Arbench: "arbench", Peers: []string{"openmpi"}, Memory: []string{"unregistered"}}
	list := s.Commands(jobOf("shm", "allreduce", "float32", 2))
	own, peer := strings.Join(list[0].Args, " "), strings.Join(list[1].Args, " ")
	for _, want := range []string{"--sizes 4,1048576,268435456", "-n 100", "-w 10",
		"--budget 250ms", "--mode latency", "-d float32"} {
		assert.Contains(t, own, want)
	}
	for _, want := range []string{" 4 1048576 268435456", "--iters 100", "--warmup 10",
		"--budget 0.25 ", "--mode latency", "--type float32"} {
		assert.Contains(t, peer, want)
	}
}

// TestSettingSizeRanges checks that settings respect their sizes and types, and that --quick still
// covers Open MPI at the smallest and largest size.
func TestSettingSizeRanges(t *testing.T) {
	for _, transport := range []string{"shm", "tcp"} {
		j := jobOf(transport, "allreduce", "float32", 2)
		covered := map[string]map[int]bool{}
		for _, x := range settings {
			for _, bytes := range x.restrict(j).Sizes {
				if bytes < x.from || x.to > 0 && bytes > x.to {
					t.Errorf("%s %s measures %d bytes, which is outside its range", x.library, x.name, bytes)
				}
				if covered[x.library] == nil {
					covered[x.library] = map[int]bool{}
				}
				covered[x.library][bytes] = !x.fullOnly || covered[x.library][bytes]
			}
		}
		if !covered["openmpi"][4] || !covered["openmpi"][256<<20] {
			t.Errorf("%s: --quick covers Open MPI only at %v", transport, covered["openmpi"])
		}
	}
	for _, x := range settings {
		if len(x.restrict(jobOf("shm", "allreduce", "bfloat16", 2)).Sizes) > 0 && slices.Equal(x.types, float32Only) {
			t.Errorf("%s %s supports only float32 but was selected for bfloat16", x.library, x.name)
		}
	}
}

func TestYieldOnlyWhenOversubscribed(t *testing.T) {
	s := Suite{Bin: "bin", Peers: []string{"mpich"}}
	for ranks, want := range map[int]bool{runtime.NumCPU(): false, runtime.NumCPU() + 1: true} {
		for _, c := range s.Commands(jobOf("tcp", "allreduce", "float32", ranks)) {
			if c.Library == "mpich" && slices.Contains(c.Env, "LD_PRELOAD=bin/yield.so") != want {
				t.Errorf("%d ranks: environment %v", ranks, c.Env)
			}
		}
	}
}
