package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// summarize formats the options that the compatibility flags affect.
func summarize(o *options) string {
	b := &o.bench
	sizes := fmt.Sprintf("%d to %d by %d+%d", b.Sizes.First, b.Sizes.Last, b.Sizes.Factor, b.Sizes.Step)
	iterations := fmt.Sprintf("%d after %d", b.Iterations, b.WarmUp)
	return fmt.Sprintf("np %d, %s, %s, check %t, %s, %s, %v %v, %v, %d cycles",
		o.ranks, sizes, iterations, b.Check, b.Mode, b.Memory, b.Types, b.Ops, o.timeout, o.cycles)
}

// TestCompatCommandLines checks that nccl-tests command lines keep their meaning.
func TestCompatCommandLines(t *testing.T) {
	cases := []struct{ line, want string }{
		{
			line: "-b8 -e128M -f2 -g8",
			want: "np 8, 8 to 134217728 by 2+0, 20 after 5, check true, throughput, registered, [float32] [sum], 5m0s, 1 cycles",
		},
		{
			line: "-b 8 -e 1K -f 2 -t 2 -g 2 -n 10 -w 1",
			want: "np 4, 8 to 1024 by 2+0, 10 after 1, check true, throughput, registered, [float32] [sum], 5m0s, 1 cycles",
		},
		{
			line: "-b 1M -e 4M -f 1 -i 1M -z 1 -m 3 -T 30 -N 0",
			want: "np 4, 1048576 to 4194304 by 1+1048576, 60 after 5, check true, latency, registered, [float32] [sum], 30s, 0 cycles",
		},
		{
			line: "-d half -o max -c 0 -R 0 -a 3 -C 0 -p 1 -r 0",
			want: "np 4, 1024 to 67108864 by 4+0, 20 after 5, check false, throughput, unregistered, [float16] [max], 5m0s, 1 cycles",
		},
		{
			line: "--stepbytes 4M --datatype float,double --average 3 --report_cputime 0 --parallel_init 0 " +
				"--local_register 2 --cudagraph 0 --cta_policy 0 --device_implementation 0 --output_file x.json",
			want: "np 4, 1024 to 67108864 by 4+4194304, 20 after 5, check true, " +
				"throughput, registered, [float32 float64] [sum], 5m0s, 1 cycles",
		},
	}
	for _, c := range cases {
		o, err := parsed(c.line)
		if assert.NoError(t, err, c.line) {
			assert.Equal(t, c.want, summarize(o), c.line)
		}
	}
}

// TestCompatZeroTimeout checks that arbench parses the long flags of nccl-tests but rejects
// --timeout 0, which disables the timeout there.
func TestCompatZeroTimeout(t *testing.T) {
	_, err := parsed("--minbytes 8 --maxbytes 1K --stepfactor 2 --ngpus 1 --nthreads 2 --iters 5 --warmup_iters 2 --agg_iters 1 " +
		"--run_cycles 1 --check 1 --op prod --datatype double --root 0 --blocking 0 --timeout 0 --stream_null 0")
	assert.ErrorContains(t, err, "positive duration")
}

// TestCompatNotes checks that a note about a difference from nccl-tests is printed once per job.
func TestCompatNotes(t *testing.T) {
	r := arbench(t, "-t", "2", "-b", "8", "-e", "8")
	assert.Zero(t, r.Status, r.Stderr)
	assert.Equal(t, 1, strings.Count(r.Stderr, "buffers are in host memory"), r.Stderr)
	assert.Contains(t, r.Stdout, "# ranks: 2 ")
}
