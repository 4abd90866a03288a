package slurm

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

const configuration = `ClusterName=test
SlurmctldHost=host1(127.0.0.1)
SlurmUser=root
SlurmdUser=root
AuthInfo=socket=%[1]s/munge.sock
MpiDefault=none
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
StateSaveLocation=%[1]s/state
SlurmdSpoolDir=%[1]s/%%n
SlurmctldPidFile=%[1]s/slurmctld.pid
SlurmdPidFile=%[1]s/%%n.pid
SlurmdParameters=config_overrides
ReturnToService=2
PartitionName=all Nodes=n[1-%[2]d] Default=YES MaxTime=INFINITE State=UP
`

// cluster is a Slurm cluster that runs on one emulated host.
type cluster struct {
	t     *testing.T
	host  *testhosts.Host
	dir   string
	nodes int
	ringo string
}

// newCluster returns a host that runs only MUNGE. Call configure and boot to start Slurm.
func newCluster(t *testing.T) *cluster {
	need(t, "slurmctld", "slurmd", "munged", "sbatch")

	c := &cluster{t: t, dir: t.TempDir(), host: testhosts.New(t, 1).Hosts[0]}
	c.write("munge.key", strings.Repeat("not a secret ", 100))

	munge := func(name string) string { return filepath.Join(c.dir, "munge."+name) }
	c.daemon("munged", "--foreground", "--force", "--key-file="+munge("key"), "--socket="+munge("sock"),
		"--pid-file="+munge("pid"), "--log-file="+munge("log"), "--seed-file="+munge("seed"))
	return c
}

// need skips the test in short mode or if a program is missing.
func need(t *testing.T, programs ...string) {
	testenv.Long(t)
	for _, program := range programs {
		testenv.Need(t, "slurm", func() error {
			_, err := exec.LookPath(program)
			return err
		})
	}
}

var (
	binDir string   // holds the commands of all tests
	builds sync.Map // from a command to a func() (string, error) that builds it once
)

// build compiles a command of this repository into binDir and returns its path.
func build(t *testing.T, command string) string {
	buildOnce, _ := builds.LoadOrStore(command, sync.OnceValues(func() (string, error) {
		return testenv.Build(binDir, "../../../../"+command)
	}))
	program, err := buildOnce.(func() (string, error))()
	require.NoError(t, err)
	return program
}

func (c *cluster) path(name string) string { return filepath.Join(c.dir, name) }

// write creates a file and returns its path.
func (c *cluster) write(name, text string) string {
	require.NoError(c.t, os.WriteFile(c.path(name), []byte(text), 0o600))
	return c.path(name)
}

func (c *cluster) read(name string) string {
	text, err := os.ReadFile(c.path(name))
	require.NoError(c.t, err)
	return string(text)
}

// configure writes slurm.conf for the nodes n1, n2 and so on.
func (c *cluster) configure(nodes int, resources, settings string) {
	c.nodes = nodes
	config := fmt.Sprintf(configuration, c.dir, nodes) + settings
	for i := range nodes {
		config += fmt.Sprintf("NodeName=n%d NodeHostname=host1 NodeAddr=127.0.0.1 Port=%d %s RealMemory=64 State=UNKNOWN\n",
			i+1, 17001+i, resources)
		require.NoError(c.t, os.Mkdir(c.path(fmt.Sprint("n", i+1)), 0o755))
	}

	require.NoError(c.t, os.Chmod(c.write("slurm.conf", config), 0o644))
}

// configureGPUs is like configure for nodes with two CPUs and two GPUs, for which other devices stand in.
func (c *cluster) configureGPUs(nodes int, settings string) {
	c.write("gres.conf", "Name=gpu File=/dev/zero\nName=gpu File=/dev/full\n")
	c.configure(nodes, "CPUs=2 Gres=gpu:2", "GresTypes=gpu\n"+settings)
}

// boot starts the controller and one daemon per node.
func (c *cluster) boot() {
	c.daemon("slurmctld", "-D", "-c")
	for i := range c.nodes {
		c.daemon("slurmd", "-D", "-N", fmt.Sprint("n", i+1))
	}
}

// run runs a command that must succeed, and returns its output.
func (c *cluster) run(name string, args ...string) string {
	output, status := c.try(name, args...)
	require.Zero(c.t, status, "%s %v: %s", name, args, output)
	return output
}

// try runs a command that may fail.
func (c *cluster) try(name string, args ...string) (output string, status int) {
	p, err := c.host.Launch(name, c.command(name, args...))
	require.NoError(c.t, err)

	status, err = p.Wait(c.t.Context())
	require.NoError(c.t, err)
	lines, _ := p.Lines()
	return strings.Join(lines, "\n"), status
}

// pollInterval is the delay between queries of Slurm's state.
const pollInterval = 200 * time.Millisecond

// await repeats a command until it succeeds with the given output.
func (c *cluster) await(limit time.Duration, want, name string, args ...string) {
	deadline := time.Now().Add(testenv.TimeLimit(limit))
	for {
		output, status := c.try(name, args...)
		if status == 0 && output == want {
			return
		}

		require.True(c.t, time.Now().Before(deadline), "%s %v: got %q, want %q", name, args, output, want)
		time.Sleep(pollInterval) //nolint:forbidigo // Slurm must be polled
	}
}

// awaitNodes waits until all nodes are ready.
func (c *cluster) awaitNodes() { c.await(time.Minute, "idle", "sinfo", "--noheader", "--format=%T") }

func (c *cluster) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Env = append(cmd.Environ(), "SLURM_CONF="+filepath.Join(c.dir, "slurm.conf"), "HOME="+c.dir)
	return cmd
}

// daemon starts a process that runs until the host is destroyed.
func (c *cluster) daemon(name string, args ...string) {
	p, err := c.host.Launch(name, c.command(name, args...))
	require.NoError(c.t, err)

	c.t.Cleanup(func() {
		if c.t.Failed() {
			lines, _ := p.Lines()
			c.t.Logf("%s: %s", name, strings.Join(lines[max(0, len(lines)-15):], "\n"))
		}
	})
}
