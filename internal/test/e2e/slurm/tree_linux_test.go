package slurm

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const unevenTree = `SwitchName=leafA Nodes=n[1-4]
SwitchName=leafB Nodes=n[5-6]
SwitchName=leafC Nodes=n[7-9]
SwitchName=spine Switches=leafA,leafB,leafC
`

// A treeJob holds whole nodes from one step of the test until a later one.
type treeJob struct {
	id         string
	start, end int
	nodes      []string
}

// TestSimulatedTreeSelectsLikeSlurm starts and cancels random jobs on Slurm, replays them with
// --policy slurm, and compares the nodes of each job.
func TestSimulatedTreeSelectsLikeSlurm(t *testing.T) {
	t.Parallel()
	const nodes, steps = 9, 24

	c := newCluster(t)
	ringsim := build(t, "cmd/ringsim")
	c.write("topology.conf", unevenTree)
	c.configureGPUs(nodes, "TopologyPlugin=topology/tree\n")
	c.boot()
	c.awaitNodes()

	r := testenv.Rand(t)
	var jobs, running []*treeJob
	free := nodes
	for step := range steps {
		size := 1 + r.IntN(5)
		if size <= free {
			j := c.allocate(size)
			j.start = step
			j.end = steps
			jobs = append(jobs, j)
			running = append(running, j)
			free -= size
			continue
		}

		i := r.IntN(len(running))
		j := running[i]
		c.run("scancel", j.id)
		c.await(time.Minute, "", "squeue", "--noheader", "--states=running,completing", "--jobs="+j.id)
		j.end = step
		running = slices.Delete(running, i, i+1)
		free += len(j.nodes)
	}

	simulated := c.simulateNodes(ringsim, jobs)
	for i, j := range jobs {
		assert.ElementsMatch(t, j.nodes, simulated[i], "job %d", i)
	}
	t.Logf("compared %d jobs", len(jobs))
}

// allocate returns a job that holds the given number of nodes, which must be free.
func (c *cluster) allocate(nodes int) *treeJob {
	output := c.run("salloc", "--no-shell", "--immediate=120", "--exclusive", "--gres=gpu:2", fmt.Sprint("--nodes=", nodes))
	_, granted, ok := strings.Cut(output, "Granted job allocation ")
	require.True(c.t, ok, output)

	id := strings.Fields(granted)[0]
	list := c.run("squeue", "--noheader", "--format=%N", "--jobs="+id)
	return &treeJob{id: id, nodes: strings.Fields(c.run("scontrol", "show", "hostnames", list))}
}

// simulateNodes returns the names of the nodes that ringsim gives each job.
func (c *cluster) simulateNodes(ringsim string, jobs []*treeJob) map[int][]string {
	const gpusPerNode = 2

	trace := "job_id,submit_s,duration_s,gpus,nodes\n"
	for i, j := range jobs {
		trace += fmt.Sprintf("%d,%d,%d,%d,%d\n", i, j.start, j.end-j.start, gpusPerNode*len(j.nodes), len(j.nodes))
	}
	c.run(ringsim, "run", "--cluster", c.path("topology.conf")+","+c.path("slurm.conf"), "--policy", "slurm",
		"--trace", c.write("trace.csv", trace), "--events", c.path("events.json"))

	nodes := map[int][]string{}
	for line := range strings.Lines(c.read("events.json")) {
		var e struct {
			Event string
			Job   int
			GPUs  []int
		}
		require.NoError(c.t, json.Unmarshal([]byte(line), &e))
		if e.Event != "start" {
			continue
		}
		for _, gpu := range e.GPUs {
			if gpu%gpusPerNode == 0 {
				nodes[e.Job] = append(nodes[e.Job], fmt.Sprint("n", 1+gpu/gpusPerNode))
			}
		}
	}
	return nodes
}
