package main

import (
	"encoding/csv"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// historyFiles returns clusters and traces for the tests in this file.
func historyFiles() map[string]string {
	const header = "JobID|Partition|Constraints|QOS|Submit|Start|End|AllocTRES\n"
	twice := func(partition, constraint, tres string) string {
		row := "|" + partition + "|" + constraint + "|q|0|0|600|" + tres + "\n"
		return "1" + row + "2" + row
	}
	return map[string]string{
		"slurm.conf": "NodeName=a CPUs=64 Gres=gpu:a100:8 Feature=ib\nNodeName=h CPUs=64 Gres=gpu:h100:8 Feature=ib,nvme\n" +
			"NodeName=c CPUs=192\nPartitionName=old Nodes=a MaxTime=60\nPartitionName=gpu Nodes=a,h\nPartitionName=cpu Nodes=c\n",
		"cpus.yaml":    "nodes: [{name: c, gpus: 1, cpus: 192}]",
		"by-partition": header + twice("old", "", "gres/gpu=8"),
		"by-feature":   header + twice("gpu", "ib&(nvme|ssd)", "gres/gpu=8"),
		"by-type":      header + twice("gpu", "", "gres/gpu:h100=8,gres/gpu=8"),
		"unmatched":    header + twice("gone", "arm", "gres/gpu:k80=8"),
		"two-nodes":    header + twice("old", "[a|b]", "gres/gpu=4,node=2"),
		"mixed":        header + twice("cpu", "", "cpu=96,node=1") + "3|gpu|||0|0|9|gres/gpu=1\n",
		"spread":       header + "1||||0|0|3600|gres/gpu=8,node=4\n",
		"large.conf":   "NodeName=n[1-8] Gres=gpu:8\nSwitchName=a Nodes=n[1-4]\nSwitchName=b Nodes=n[5-8]\nSwitchName=s Switches=a,b\n",
		"blocks.conf":  "NodeName=n[1-2] Gres=gpu:4\nBlockName=a Nodes=n1\nBlockName=b Nodes=n2\n",
		"idle.csv":     "submit_s,duration_s,gpus,model,step_s,checkpoint_s,switch_wait_s\n0,9,2,llama-7b,1,5,60\n",
		"fields.csv":   "submit_s,duration_s,gpus,priority,max_gpus,nodes,cpus,command\n0,9,2,1,4,1,2,true\n0,9,1,2,,,,\n",
	}
}

// TestHistoryOnCluster replays two jobs of 600 s, which run one after the other if they need the same node.
func TestHistoryOnCluster(t *testing.T) {
	for _, test := range []struct{ flags, lastEnd, note string }{
		{"--trace by-partition", "1200", "ignoring Slurm's MaxTime"},
		{"--trace by-feature", "1200", "by-feature: ignoring QOS"},
		{"--trace by-type", "1200", "excluded nodes: insufficient gpu (1)"},
		{"--trace unmatched", "600", "adjusted 2 rows (first on line 2): ignoring GPU type k80"},
		{"--trace two-nodes", "600", "ignoring the job's node count"},
		{"--trace mixed --partition cpu", "600", "skipped 1 row (line 4): the job is not in partition cpu"},
		{"--trace mixed --partition cpu --cluster cpus.yaml", "600", "counting those of 1 nodes"},
	} {
		got := mustRun(t, strings.Fields("run --policy slurm --cluster slurm.conf --jobs out "+test.flags)...)
		rows, err := csv.NewReader(strings.NewReader(got.readFile(t, "out"))).ReadAll()
		require.NoError(t, err)
		require.Len(t, rows, 3, test.flags)

		const endColumn = 5
		assert.Equal(t, test.lastEnd, rows[2][endColumn], test.flags)
		assert.Contains(t, got.stderr, test.note, test.flags)
	}
}

// A recorded run time already includes the cost of the job's spread over the recorded number of nodes.
func TestReplayChargesSpreadOnce(t *testing.T) {
	end := func(policy string) float64 {
		got := mustRun(t, strings.Fields("run --cluster large.conf --trace spread --model llama-7b --jobs out --policy "+policy)...)
		assert.Contains(t, got.stderr, "assuming that each run time was recorded")
		rows, err := csv.NewReader(strings.NewReader(got.readFile(t, "out"))).ReadAll()
		require.NoError(t, err)

		const endColumn = 5
		seconds, err := strconv.ParseFloat(rows[1][endColumn], 64)
		require.NoError(t, err)
		return seconds
	}

	assert.InDelta(t, 3600, end("slurm"), 1)
	assert.Less(t, end("fifo"), 3000.0, "fifo puts the job on one node")
}

func TestInputsWithoutEffect(t *testing.T) {
	for flags, notes := range map[string][]string{
		"run --trace jobs.csv --gbit 25 --nics 2 --hints wait --checkpoint 1m --restart 1m --lease optimistic --partition p": {
			"assuming 32 nodes of 4 GPUs (--cluster)", "ignoring --gbit, --nics, --hints wait: no job communicates",
			"ignoring --checkpoint", "ignoring --restart", "ignoring --lease", "ignoring --partition",
		},
		"run --trace fields.csv --cluster cluster.yaml --policy las --as synergy": {
			"jobs' priorities", "jobs' size ranges", "jobs' node counts", "jobs' CPUs", "jobs' commands",
			"every 1h0m0s (--checkpoint)", "assuming las,round=", "no variant for --as synergy",
		},
		"run --generate blox,jobs=2,users=3 --format swf --cost none --latency 1us": {
			"assuming load=0.8 (--generate)", "ignoring users=3", "ignoring --format", "ignoring --latency",
		},
		"run --trace idle.csv --cluster blocks.conf --policy slurm --seed 2": {
			"ignoring --seed", "jobs' models", "jobs' step_s", "jobs' checkpoint_s", "jobs' switch_wait_s", "not model topology/block",
		},
		"run --trace jobs.csv --model vgg16 --hints place --placement spread": {"--placement applies only"},
		"run --trace jobs.csv --until 90s":                                    {"--until leaves jobs unfinished"},
		"compare --trace jobs.csv --policy fifo --until 90s":                  {"--until leaves jobs unfinished"},
		"run --trace jobs.csv --model vgg16 --hints wait --cost none":         {"plans as with --cost ring", "(--gbit)"},
		"run --trace idle.csv --model mixed --policy runai,weights=eve:2":     {"--model mixed replaces", `ignoring user "eve"`},
		"run --trace jobs.csv --policy slurm,shares=eve:2":                    {`ignoring user "eve"`},
		"reproduce runai --seeds 3":                                           {"ignoring --seeds"},
		"compare --trace jobs.csv --policy runai --seeds 3":                   {"ignoring --seeds", "all jobs belong to one user"},
	} {
		got := mustRun(t, strings.Fields(flags)...)
		for _, note := range notes {
			assert.Contains(t, got.stderr, note, flags)
		}
	}

	got := mustRun(t, strings.Fields("run --trace jobs.csv --cluster cluster.yaml --model vgg16 --nics 2 --checkpoint 1m --restart 1m")...)
	assert.NotContains(t, got.stderr, "ignoring")

	got = mustRun(t, strings.Fields("compare --trace jobs.csv --policy fifo --model mixed --seed 2 --gbit 25")...)
	assert.NotContains(t, got.stderr, "ignoring", "only the free network does without the flags")
}

func TestShortRoundIsRejected(t *testing.T) {
	sc := scenario{round: time.Nanosecond}
	_, err := sc.prepare("las")
	assert.ErrorContains(t, err, "--round 1ns: want at least 100ms")
}
