package launcher

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The tests of this file use the variables of Slurm 26.05, Open MPI 5.0 and torchrun, in an allocation of the
// nodes n1 to n3.
const allocation = "SLURM_JOB_ID=7 SLURM_JOB_NODELIST=n[1-3] "

// taskOrders lists orders in which Slurm gives tasks to the nodes. It follows the switches or blocks, while
// SLURM_NODEID and the node lists follow the names.
var taskOrders = [][]int{{0, 1, 2}, {1, 2, 0}, {2, 1, 0}}

// mpiPlugins returns, for each value of srun --mpi, the variables that it adds for a task.
func mpiPlugins(task, tasks int) map[string]string {
	pmi := fmt.Sprintf("PMI_RANK=%d PMI_SIZE=%d ", task, tasks)
	return map[string]string{
		"none":        "",
		"pmi2":        pmi + "PMI_JOBID=7.0 PMI_FD=9 ",
		"cray_shasta": pmi,
		"pmix":        fmt.Sprintf("PMIX_RANK=%d PMIX_NAMESPACE=slurm.pmix.7.0 ", task),
	}
}

// An srun is a job step on all nodes of the allocation.
type srun struct {
	order  []int
	plugin string
}

// task returns the variables of a task if each node has perNode.
func (s srun) task(node, local, perNode int) string {
	task := slices.Index(s.order, node)*perNode + local
	tasks := len(s.order) * perNode

	return allocation + mpiPlugins(task, tasks)[s.plugin] +
		fmt.Sprintf("SLURM_STEP_ID=0 SLURM_PROCID=%d SLURM_STEP_NUM_TASKS=%d SLURM_NTASKS=%[2]d ", task, tasks) +
		fmt.Sprintf("SLURM_NODEID=%d SLURM_LOCALID=%d SLURM_STEP_TASKS_PER_NODE=%d(x3) ", node, local, perNode) +
		fmt.Sprintf("SLURM_STEP_NODELIST=n[1-3] SLURMD_NODENAME=n%d ON_HOST=n%[1]d ", node+1)
}

// A process is the place that a rank should get.
type process struct{ node, rank, size, local, localSize int }

func (p process) numbers(rank, size, local, localSize string) string {
	return fmt.Sprintf("%s=%d %s=%d %s=%d %s=%d ", rank, p.rank, size, p.size, local, p.local, localSize, p.localSize)
}

func (p process) ofScript() string {
	return p.numbers("RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE") + "MASTER_ADDR=n1 MASTER_PORT=29500 "
}

// ofTorchrun names the host of rank 0, as torchrun does.
func (p process) ofTorchrun(firstNode int) string {
	return p.ofScript() + fmt.Sprintf("MASTER_ADDR=n%d TORCHELASTIC_RUN_ID=x TORCHELASTIC_USE_AGENT_STORE=True ", firstNode+1)
}

func (p process) ofOpenMPI() string {
	return p.numbers("OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_SIZE") +
		"PMIX_NAMESPACE=prterun-n1-4711@1 "
}

func (p process) ofMPICH() string {
	return p.numbers("PMI_RANK", "PMI_SIZE", "MPI_LOCALRANKID", "MPI_LOCALNRANKS") + "CONTROL_PORT=n1:123 "
}

// checkJob checks a job with perNode ranks on each of the nodes, which are in the order of their ranks. All
// ranks must get their place and agree on the store, and one of them must serve it on the host that it names.
func checkJob(t *testing.T, nodes []int, perNode int, variablesOf func(process) string) {
	t.Helper()

	var first Launch
	var servers []string
	for rank := range len(nodes) * perNode {
		p := process{node: nodes[rank/perNode], rank: rank, size: len(nodes) * perNode, local: rank % perNode, localSize: perNode}
		variables := variablesOf(p)
		l, _, err := fromEnv(environ(variables))
		require.NoError(t, err, variables)

		if rank == 0 {
			first = l
		}
		assert.Equal(t, p, process{p.node, l.Rank, l.WorldSize, l.LocalRank, l.LocalSize}, variables)
		assert.Equal(t, first.Store, l.Store, variables)
		assert.Equal(t, first.Job, l.Job, variables)
		assert.False(t, l.Forwarded, variables)
		if l.OwnsStore() {
			servers = append(servers, fmt.Sprint("n", p.node+1))
		}
	}

	assert.NotEmpty(t, first.Job)
	require.Len(t, servers, 1)
	if len(nodes) > 1 {
		assert.True(t, strings.HasPrefix(first.Store, "tcp://"+servers[0]), "%s serves %s", servers[0], first.Store)
	}
}

func TestLaunchersInSlurm(t *testing.T) {
	for _, order := range taskOrders {
		for plugin := range mpiPlugins(0, 0) {
			s := srun{order: order, plugin: plugin}
			task := func(p process) string { return s.task(p.node, p.local, p.localSize) }
			agent := func(p process) string { return s.task(p.node, 0, 1) }

			jobs := map[string]func(process) string{
				"srun":                  task,
				"store on a named node": func(p process) string { return task(p) + "RINGO_STORE=tcp://n2.example.org:1" },
				"copied for PyTorch":    func(p process) string { return task(p) + p.ofScript() },
				"copied for Ringo": func(p process) string {
					return task(p) + fmt.Sprintf("RINGO_RANK=%d RINGO_WORLD_SIZE=%d", p.rank, p.size)
				},
				"torchrun": func(p process) string { return agent(p) + p.ofTorchrun(order[0]) },
				"Open MPI": func(p process) string { return agent(p) + p.ofOpenMPI() },
				"MPICH":    func(p process) string { return agent(p) + p.ofMPICH() },
				"torchrun in Open MPI": func(p process) string {
					mpiRank := process{rank: p.node, size: len(order), localSize: 1}
					return agent(p) + mpiRank.ofOpenMPI() + p.ofTorchrun(order[0])
				},
			}
			for name, variablesOf := range jobs {
				for _, perNode := range []int{1, 2} {
					t.Run(fmt.Sprintf("%s/%s/%v/%d", name, plugin, order, perNode), func(t *testing.T) {
						checkJob(t, order, perNode, variablesOf)
					})
				}
			}
		}
	}
}

// Open MPI starts a daemon on every other node of the allocation, however few ranks there are.
func TestFewerRanksThanDaemons(t *testing.T) {
	for plugin, pmi := range mpiPlugins(0, 2) {
		t.Run(plugin, func(t *testing.T) {
			checkJob(t, []int{0, 1}, 1, func(p process) string {
				if p.node == 0 {
					return allocation + "SLURM_PROCID=0 ON_HOST=n1 " + p.ofOpenMPI()
				}
				return allocation + pmi + "SLURM_STEP_ID=0 SLURM_PROCID=0 SLURM_STEP_NUM_TASKS=2 SLURM_NODEID=0 SLURM_LOCALID=0 " +
					"SLURM_STEP_TASKS_PER_NODE=1(x2) SLURM_STEP_NODELIST=n[2-3] ON_HOST=n2 " + p.ofOpenMPI()
			})
		})
	}
}

// Rank 0 must find out at once that no other rank serves the store.
func TestNoMPIRankOnFirstNode(t *testing.T) {
	rank0 := process{size: 2, localSize: 1}
	l, _, err := fromEnv(environ(allocation + "ON_HOST=n2 " + rank0.ofOpenMPI()))
	require.NoError(t, err)
	assert.True(t, l.Serve)
}

func TestLaunchersInInteractiveStep(t *testing.T) {
	for plugin, pmi := range mpiPlugins(0, 1) {
		t.Run(plugin, func(t *testing.T) {
			shell := allocation + pmi + "SLURM_STEP_ID=4294967290 SLURM_PROCID=0 SLURM_NTASKS=6 ON_HOST=n1 "
			laterStep := srun{order: taskOrders[1], plugin: "none"}

			checkJob(t, []int{0}, 2, func(p process) string { return shell + p.ofOpenMPI() })
			checkJob(t, []int{0}, 2, func(p process) string { return shell + p.ofMPICH() })
			checkJob(t, []int{0}, 2, func(p process) string { return shell + p.ofTorchrun(0) })
			checkJob(t, laterStep.order, 2, func(p process) string { return shell + laterStep.task(p.node, p.local, 2) })
		})
	}
}

func TestScriptStartsRanksOfEachNode(t *testing.T) {
	for plugin := range mpiPlugins(0, 0) {
		s := srun{order: taskOrders[0], plugin: plugin}
		checkJob(t, s.order, 2, func(p process) string { return s.task(p.node, 0, 1) + p.ofScript() })
	}
}

func TestProgramCopiesSlurmNumbers(t *testing.T) {
	s := srun{order: []int{1, 2, 0}}
	for rank, node := range s.order {
		getenv := environ(s.task(node, 0, 1) + "RINGO_STORE=tcp://n1:29000").get
		l, err := Group{Rank: rank, WorldSize: 3}.Launch(getenv)
		require.NoError(t, err)
		assert.Equal(t, node == 0, l.Serve, "rank %d", rank)
	}
}
