package deploy

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

// A Launcher starts the ranks of a job.
type Launcher struct {
	// Command returns a command that runs a shell script once for each of gpus, which are in rank order.
	// dir is the job's directory. The command must give the ranks its environment, tell them their ranks,
	// terminate them on SIGTERM, and fail if any of them fails.
	Command func(script string, gpus []sim.GPU, dir string) *exec.Cmd
	// Remote means that the ranks may run on other hosts.
	Remote bool
}

// Local runs all ranks on this machine with "ringo run", whose command line starts with the given words, as
// in Local("ringo", "run"). GPU i of the cluster is the machine's visible device i.
func Local(program string, args ...string) Launcher {
	command := func(script string, gpus []sim.GPU, _ string) *exec.Cmd {
		rankScript := selectDevices(gpus) + "\n" + script
		jobArgs := []string{"-np", strconv.Itoa(len(gpus)), "/bin/sh", "-c", rankScript}
		return exec.Command(program, slices.Concat(args, jobArgs)...)
	}
	return Launcher{Command: command}
}

// Slurm runs each lease as a job step of the Slurm allocation that this process is in. hosts holds the
// Slurm name of each of c's nodes. The steps overlap, so only the scheduler divides the nodes.
func Slurm(c *sim.Cluster, hosts []string) (Launcher, error) {
	if len(hosts) < len(c.Nodes) {
		return Launcher{}, fmt.Errorf("deploy: the cluster has %d nodes, but the Slurm allocation has %d", len(c.Nodes), len(hosts))
	}
	srun, err := exec.LookPath("srun")
	if err != nil {
		return Launcher{}, fmt.Errorf("deploy: %w", err)
	}

	command := func(script string, gpus []sim.GPU, dir string) *exec.Cmd {
		var hostOfRank []string
		devices := map[string][]sim.GPU{} // by host; numbered within the host
		for _, g := range gpus {
			node := c.NodeOf(g)
			host := hosts[node]
			hostOfRank = append(hostOfRank, host)
			devices[host] = append(devices[host], g-c.FirstGPU(node))
		}

		return exec.Command(srun,
			"--overlap",
			"--cpu-bind=none",
			"--kill-on-bad-exit",
			"--label",
			"--export=ALL",
			"--job-name="+filepath.Base(dir),
			"--nodes="+strconv.Itoa(len(devices)),
			"--ntasks="+strconv.Itoa(len(gpus)),
			"--distribution=arbitrary", // task i runs on entry i of the node list
			"--nodelist="+strings.Join(hostOfRank, ","),
			"/bin/sh", "-c", slurmPreamble(len(gpus), devices)+script,
		)
	}
	return Launcher{Command: command, Remote: true}, nil
}

// slurmPreamble returns shell commands that give each task its rank and the devices of its host.
func slurmPreamble(ranks int, devices map[string][]sim.GPU) string {
	var script strings.Builder
	// Without an explicit rank, a step with one task is taken for an interactive shell.
	fmt.Fprintf(&script, "export RINGO_RANK=$SLURM_PROCID RINGO_WORLD_SIZE=%d\n", ranks)

	script.WriteString("case $SLURMD_NODENAME in\n")
	for host, indexes := range devices {
		fmt.Fprintf(&script, "%q) %s;;\n", host, selectDevices(indexes))
	}
	script.WriteString("esac\n")
	return script.String()
}

// selectDevices returns shell commands that narrow CUDA_VISIBLE_DEVICES to the entries with the given
// indexes. If the variable is not set, the indexes are the device numbers.
func selectDevices(indexes []sim.GPU) string {
	var numbers, entries []string
	for _, i := range indexes {
		numbers = append(numbers, fmt.Sprint(i))
		entries = append(entries, fmt.Sprintf("${%d}", i+1))
	}

	// The subshell splits the variable at its commas into positional parameters, which count from 1.
	return fmt.Sprintf(`if [ "${CUDA_VISIBLE_DEVICES+set}" ]; `+
		`then CUDA_VISIBLE_DEVICES=$(IFS=,; set -- $CUDA_VISIBLE_DEVICES; echo "%s"); `+
		`else export CUDA_VISIBLE_DEVICES=%s; fi`, strings.Join(entries, ","), strings.Join(numbers, ","))
}
