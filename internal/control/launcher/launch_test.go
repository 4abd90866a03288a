package launcher

import (
	"cmp"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// environ returns a fake environment with variables given as "A=1 B=2". The last value of a variable
// wins, so tests can append to the constants below. Three made-up variables describe the machine: ON_HOST is
// its name, IN_A_CONTAINER hides the launcher daemon, and CONTROL_PORT is mpiexec's address on its command line.
func environ(text string) environment {
	vars := map[string]string{}
	for _, field := range strings.Fields(text) {
		name, value, _ := strings.Cut(field, "=")
		vars[name] = value
	}

	findDaemon := func(variable string) daemon {
		if vars["IN_A_CONTAINER"] != "" {
			return daemon{}
		}
		return daemon{id: "daemon of " + variable[:len("PMI_RANK")], launcher: vars["CONTROL_PORT"]}
	}
	return environment{
		get: func(name string) string { return vars[name] },
		machine: machine{
			tempDir:  "/tmp",
			hostname: cmp.Or(vars["ON_HOST"], "train-2"),
			uid:      1000,
			networks: fakeNetworks,
			daemon:   findDaemon,
		},
	}
}

func fakeNetworks() []netip.Prefix {
	return []netip.Prefix{
		netip.MustParsePrefix("127.0.0.1/8"),
		netip.MustParsePrefix("172.17.0.1/16"), // a container bridge
		netip.MustParsePrefix("10.1.0.2/24"),
	}
}

// The variables that each launcher sets.
const (
	torchrun = "RANK=5 WORLD_SIZE=8 LOCAL_RANK=1 LOCAL_WORLD_SIZE=4 MASTER_ADDR=node-0 MASTER_PORT=29500 "
	openmpi  = "OMPI_COMM_WORLD_RANK=2 OMPI_COMM_WORLD_SIZE=4 OMPI_COMM_WORLD_LOCAL_RANK=2 OMPI_COMM_WORLD_LOCAL_SIZE=4 " +
		"PMIX_NAMESPACE=prterun-h-9@1 "
	mpich = "PMI_RANK=1 PMI_SIZE=2 MPI_LOCALRANKID=1 MPI_LOCALNRANKS=2 "

	// Slurm: the script of sbatch, a task of srun, and a task of srun that starts the ranks of its node.
	batch = "SLURM_JOB_ID=4711 SLURM_PROCID=0 SLURM_NTASKS=8 SLURM_LOCALID=0 SLURM_NODEID=0 SLURM_JOB_NODELIST=n[1-2] "
	step  = "SLURM_JOB_ID=4711 SLURM_STEP_ID=2 SLURM_PROCID=5 SLURM_STEP_NUM_TASKS=8 SLURM_NTASKS=8 " +
		"SLURM_LOCALID=1 SLURM_NODEID=1 " +
		"SLURM_STEP_TASKS_PER_NODE=4(x2) SLURM_STEP_NODELIST=n[09-10],login1 "
	agents = "SLURM_JOB_ID=4711 SLURM_STEP_ID=0 SLURM_PROCID=1 SLURM_STEP_NUM_TASKS=2 SLURM_LOCALID=0 SLURM_NODEID=1 " +
		"SLURM_STEP_TASKS_PER_NODE=1(x2) SLURM_STEP_NODELIST=n[09-10] "

	pod = "JOB_COMPLETION_INDEX=2 RINGO_WORLD_SIZE=3 RINGO_SERVICE=ring.jobs.svc " // of an indexed Job in Kubernetes
)

func TestFromEnv(t *testing.T) {
	openmpiDir := fileAddress(environ("").machine.jobDir("openmpi prterun-h-9@1"))
	mpichDir := fileAddress(environ("").machine.jobDir("mpich daemon of PMI_RANK"))

	// The Slurm step's port is 28000 + (4711*31 + 2) mod 1000 = 28043.
	for _, test := range []struct {
		name, env string
		want      Launch
	}{
		{"torchrun", torchrun,
			Launch{Launcher: "torchrun", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29500"}},
		{"torchrun rank 0", torchrun + "RANK=0",
			Launch{Launcher: "torchrun", WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29500", Serve: true}},
		{"torchrun agent store", torchrun + "TORCHELASTIC_USE_AGENT_STORE=True",
			Launch{Launcher: "torchrun", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29501"}},
		{"torchrun worker store", torchrun + "TORCHELASTIC_USE_AGENT_STORE=False",
			Launch{Launcher: "torchrun", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29500"}},
		{"torchrun IPv6", torchrun + "MASTER_ADDR=fd00::1",
			Launch{Launcher: "torchrun", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://[fd00::1]:29500"}},
		{"torchrun with one rank", "RANK=0 WORLD_SIZE=1", Launch{Launcher: "torchrun", WorldSize: 1}},
		{"torchrun under srun", torchrun + agents + "TORCHELASTIC_RUN_ID=x",
			Launch{Launcher: "torchrun", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29500"}},
		{"torchrun under srun, one per node",
			torchrun + agents + "WORLD_SIZE=2 RANK=0 LOCAL_RANK=0 LOCAL_WORLD_SIZE=1 TORCHELASTIC_RUN_ID=x",
			Launch{Launcher: "torchrun", Rank: 0, WorldSize: 2, LocalSize: 1, Store: "tcp://node-0:29500", Serve: true}},
		{"torchrun in a pod", torchrun + "JOB_COMPLETION_INDEX=1",
			Launch{Launcher: "torchrun", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29500"}},
		{"openmpi", openmpi,
			Launch{Launcher: "openmpi", Rank: 2, WorldSize: 4, LocalRank: 2, LocalSize: 4, Store: openmpiDir}},
		{"openmpi on two hosts", openmpi + "OMPI_COMM_WORLD_SIZE=8 RINGO_STORE=tcp://h:1",
			Launch{Launcher: "openmpi", Rank: 2, WorldSize: 8, LocalRank: 2, LocalSize: 4, Store: "tcp://h:1"}},
		{"openmpi in a batch script", openmpi + batch,
			Launch{Launcher: "openmpi", Rank: 2, WorldSize: 4, LocalRank: 2, LocalSize: 4, Store: openmpiDir}},
		{"openmpi daemons in a Slurm step", openmpi + agents,
			Launch{Launcher: "openmpi", Rank: 2, WorldSize: 4, LocalRank: 2, LocalSize: 4, Store: openmpiDir}},
		{"mpich", mpich, Launch{Launcher: "mpich", Rank: 1, WorldSize: 2, LocalRank: 1, LocalSize: 2, Store: mpichDir}},
		{"srun with PMI", step + "PMI_RANK=5 PMI_SIZE=8",
			Launch{Launcher: "slurm", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://n09:28043"}},
		{"slurm", step,
			Launch{Launcher: "slurm", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://n09:28043"}},
		{"slurm rank 0", step + "SLURM_PROCID=0 SLURM_NODEID=0 SLURM_LOCALID=0",
			Launch{Launcher: "slurm", WorldSize: 8, LocalSize: 4, Store: "tcp://n09:28043", Serve: true}},
		{"slurm without step size", step + "SLURM_STEP_NUM_TASKS= SLURM_NODEID=",
			Launch{Launcher: "slurm", Rank: 5, WorldSize: 8, Store: "tcp://n09:28043"}},
		{"kubernetes", pod, Launch{Launcher: "kubernetes", Rank: 2, WorldSize: 3, Store: "tcp://train-0.ring.jobs.svc:29000"}},
		{"kubernetes with port and job", pod + "RINGO_SERVICE=ring:99 JOB_NAME=j",
			Launch{Launcher: "kubernetes", Rank: 2, WorldSize: 3, Store: "tcp://j-0.ring:99"}},
		{"explicit", "RINGO_RANK=0 RINGO_WORLD_SIZE=2 RINGO_STORE=tcp://[::1]:77 RINGO_TOKEN=abc",
			Launch{Launcher: "ringo", WorldSize: 2, Store: "tcp://[::1]:77", Serve: true, Token: []byte("abc")}},
		{"explicit, served elsewhere", "RINGO_RANK=0 RINGO_WORLD_SIZE=2 RINGO_STORE=tcp://h:77 RINGO_SERVE=false",
			Launch{Launcher: "ringo", WorldSize: 2, Store: "tcp://h:77"}},
		{"explicit directory", "RINGO_RANK=0 RINGO_WORLD_SIZE=2 RINGO_STORE=file:///a/b",
			Launch{Launcher: "ringo", WorldSize: 2, Store: "file:///a/b"}},
		{"override", openmpi + torchrun + "RINGO_RANK=5 RINGO_WORLD_SIZE=8",
			Launch{Launcher: "ringo", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29500"}},
		{"explicit overrides invalid launcher", "RANK=x RINGO_RANK=0 RINGO_WORLD_SIZE=1",
			Launch{Launcher: "ringo", WorldSize: 1}},
		{"agreeing launchers", step + torchrun,
			Launch{Launcher: "torchrun", Rank: 5, WorldSize: 8, LocalRank: 1, LocalSize: 4, Store: "tcp://node-0:29500"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			got, found, err := fromEnv(environ(test.env))
			got.Job = "" // see TestJob

			if err != nil || !found || !reflect.DeepEqual(got, test.want) {
				t.Errorf("got  %+v, %v, %v\nwant %+v", got, found, err, test.want)
			}
		})
	}
}

func TestFromEnvNoLauncher(t *testing.T) {
	for name, text := range map[string]string{
		"nothing":               "",
		"a batch script":        batch,
		"a named batch step":    batch + "SLURM_STEP_ID=batch",
		"a numbered batch step": batch + "SLURM_STEP_ID=4294967291",
		"an interactive step":   batch + "SLURM_STEP_ID=4294967290",
		"single-task shell": step + "SLURM_PROCID=0 " +
			"SLURM_LOCALID=0 SLURM_NODEID=0 SLURM_STEP_TASKS_PER_NODE=1 SLURM_STEP_NUM_TASKS=1",
		"a store and a token":   "RINGO_STORE=tcp://h:1 RINGO_TOKEN=t",
		"torch world size only": "WORLD_SIZE without RANK",
	} {
		if got, found, err := fromEnv(environ(text)); found || err != nil {
			t.Errorf("%s: %+v, %v, %v", name, got, found, err)
		}
	}
}

func TestFromEnvErrors(t *testing.T) {
	for _, test := range []struct {
		name, env string
		words     []string // that the error must contain
	}{
		{"not a number", torchrun + "RANK=five", []string{`RANK="five"`}},
		{"negative", torchrun + "RANK=-1", []string{`RANK="-1"`}},
		{"huge", torchrun + "WORLD_SIZE=99999999999", []string{`WORLD_SIZE="99999999999"`}},
		{"rank too high", torchrun + "RANK=8", []string{"RANK=8", "WORLD_SIZE=8"}},
		{"no ranks", torchrun + "WORLD_SIZE=0", []string{"RANK=5", "WORLD_SIZE=0"}},
		{"local rank too high", torchrun + "LOCAL_RANK=4", []string{"LOCAL_RANK=4", "LOCAL_WORLD_SIZE=4"}},
		{"no size", "RANK=3", []string{"RANK=3", "WORLD_SIZE"}},
		{"no master", torchrun + "MASTER_ADDR=", []string{"torchrun", "MASTER_ADDR", "RINGO_STORE"}},
		{"bad master port", torchrun + "MASTER_PORT=65536", []string{"MASTER_PORT=65536"}},
		{"agent uses the highest port", torchrun + "MASTER_PORT=65535 TORCHELASTIC_USE_AGENT_STORE=True",
			[]string{"MASTER_PORT=65535"}},
		{"bad master host", torchrun + "MASTER_ADDR=a/b", []string{"torchrun", "RINGO_STORE"}},
		{"several hosts", openmpi + "PMIX_NAMESPACE=77 OMPI_COMM_WORLD_SIZE=8",
			[]string{"OMPI_COMM_WORLD_SIZE=8", "OMPI_COMM_WORLD_LOCAL_SIZE=4", "RINGO_STORE"}},
		{"mpich on several hosts", "PMI_RANK=0 PMI_SIZE=2",
			[]string{"mpich", "MPI_LOCALNRANKS must both be set", "RINGO_STORE"}},
		{"two launchers", torchrun + "RANK=2 " + step,
			[]string{"RANK=2", "SLURM_PROCID=5", "torchrun", "slurm", "RINGO_RANK", "unset"}},
		{"explicit rank alone disagrees", torchrun + "RINGO_RANK=1", []string{"RINGO_RANK=1", "RANK=5", "torchrun"}},
		{"explicit size alone disagrees", torchrun + "RINGO_WORLD_SIZE=4",
			[]string{"RINGO_WORLD_SIZE=4", "WORLD_SIZE=8", "torchrun"}},
		{"explicit rank alone", "RINGO_RANK=1", []string{"RINGO_RANK=1", "RINGO_WORLD_SIZE"}},
		{"explicit size alone", "RINGO_WORLD_SIZE=4", []string{"RINGO_WORLD_SIZE=4", "RINGO_RANK"}},
		{"explicit rank too high", "RINGO_RANK=4 RINGO_WORLD_SIZE=4", []string{"RINGO_RANK=4", "RINGO_WORLD_SIZE=4"}},
		{"explicit without a store", "RINGO_RANK=1 RINGO_WORLD_SIZE=4", []string{"RINGO_RANK=1", "RINGO_STORE"}},
		{"override but has no store", torchrun + "RINGO_RANK=1 RINGO_WORLD_SIZE=8", []string{"RINGO_RANK=1", "RINGO_STORE"}},
		{"store without scheme", torchrun + "RINGO_STORE=10.0.0.1:1", []string{`RINGO_STORE="10.0.0.1:1"`, "tcp://HOST:PORT"}},
		{"bad store", torchrun + "RINGO_STORE=h:1", []string{`RINGO_STORE="h:1"`, "tcp://HOST:PORT"}},
		{"bad serve", torchrun + "RINGO_STORE=tcp://h:1 RINGO_SERVE=maybe", []string{`RINGO_SERVE="maybe"`}},
		{"two tokens", torchrun + "RINGO_TOKEN=a RINGO_TOKEN_FILE=b", []string{"RINGO_TOKEN", "RINGO_TOKEN_FILE"}},
		{"no job ID", mpich + "IN_A_CONTAINER=1", []string{"RINGO_JOB", "RINGO_STORE"}},
		{"explicit local rank without size", openmpi + "RINGO_LOCAL_RANK=1",
			[]string{"RINGO_LOCAL_RANK", "RINGO_LOCAL_WORLD_SIZE"}},
		{"bad node list", step + "SLURM_STEP_NODELIST=n[", []string{"SLURM_STEP_NODELIST=n["}},
		{"bad job id", step + "SLURM_JOB_ID=x", []string{"SLURM_JOB_ID=x"}},
		{"pod without size", "JOB_COMPLETION_INDEX=1", []string{"JOB_COMPLETION_INDEX=1", "RINGO_WORLD_SIZE"}},
		{"pod without service", pod + "RINGO_SERVICE=", []string{"RINGO_SERVICE", "RINGO_STORE"}},
		{"pod with bad service", pod + "RINGO_SERVICE=ring:0", []string{`RINGO_SERVICE="ring:0"`}},
		{"pod with another name", pod + "JOB_COMPLETION_INDEX=1", []string{"train-2", "JOB_NAME"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			got, _, err := fromEnv(environ(test.env))
			require.Error(t, err, "got %+v", got)
			for _, word := range test.words {
				assert.ErrorContains(t, err, word)
			}
		})
	}
}

func TestTokenFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	os.WriteFile(file, []byte("secret\n"), 0o600)
	vars := "RINGO_RANK=0 RINGO_WORLD_SIZE=1 RINGO_TOKEN_FILE=" + file
	l, _, err := fromEnv(environ(vars))
	if err != nil || string(l.Token) != "secret" {
		t.Errorf("got %q, %v", l.Token, err)
	}

	_, _, err = fromEnv(environ(vars + "x")) // another file name
	assert.ErrorIs(t, err, os.ErrNotExist)

	os.WriteFile(file, []byte("\n"), 0o600) // an empty token
	_, _, err = fromEnv(environ(vars))
	assert.ErrorContains(t, err, file)
}

func TestTokenVariableIsTrimmed(t *testing.T) {
	token := "secret\n"
	getenv := func(name string) string { return map[string]string{"RINGO_TOKEN": token}[name] }
	l, err := StoreFromEnv(getenv, 0, 1)
	require.NoError(t, err)
	assert.Equal(t, "secret", string(l.Token))

	token = " \n"
	_, err = StoreFromEnv(getenv, 0, 1)
	assert.ErrorContains(t, err, "RINGO_TOKEN: the token is empty")
}

func TestSingleHostUsesLoopback(t *testing.T) {
	const oneNode = "SLURM_STEP_TASKS_PER_NODE=8 SLURM_STEP_NODELIST=n09 SLURM_NODEID=0 SLURM_LOCALID=5 "
	for _, test := range []struct{ env, want string }{
		{torchrun + "LOCAL_WORLD_SIZE=8", "tcp://127.0.0.1:29500"},
		{step + oneNode, "tcp://127.0.0.1:28043"},
		{torchrun + "LOCAL_WORLD_SIZE=8 RINGO_STORE=tcp://node-0:7", "tcp://node-0:7"},
	} {
		l, _, err := fromEnv(environ(test.env))
		require.NoError(t, err, test.env)
		assert.Equal(t, test.want, l.Store, test.env)
	}
}

// TestJob checks how the job ID is derived.
func TestJob(t *testing.T) {
	const elastic = torchrun + "TORCHELASTIC_RUN_ID=a TORCHELASTIC_RESTART_COUNT="
	for _, test := range []struct{ env, want string }{
		{torchrun, ""},
		{elastic + "0", "torchrun a"},
		{elastic + "2", "torchrun a"}, // agents of one job have different restart counts
		{elastic + "2 TORCHELASTIC_RUN_ID=none", ""},
		{elastic + "2 TORCHELASTIC_RUN_ID=none SLURM_JOB_ID=7", "slurm 7"},
		{elastic + "2 TORCHELASTIC_RUN_ID=none SLURM_JOB_ID=7 SLURM_HET_SIZE=2", ""},
		{elastic + "0 " + openmpi + step + "RINGO_JOB=mine RINGO_RANK=5 RINGO_WORLD_SIZE=8", "mine"},
		{openmpi, "openmpi prterun-h-9@1"},
		{openmpi + "OMPI_MCA_orte_precondition_transports=12-34", "openmpi prterun-h-9@1.12-34"},
		{mpich, "mpich daemon of PMI_RANK"},
		{mpich + "I_MPI_HYDRA_UUID=ab", "mpich ab"},
		{mpich + "PMI_JOBID=4711.0", "mpich 4711.0"},
		{mpich + "MPI_LOCALNRANKS=1 MPI_LOCALRANKID=0 RINGO_STORE=tcp://h:1", ""},
		{step, "slurm 4711 step 2"},
		{step + "SLURM_RESTART_COUNT=1", "slurm 4711.1 step 2"},
		{step + elastic + "0", "torchrun a"},
		{pod, ""},
		{"RINGO_RANK=0 RINGO_WORLD_SIZE=1 SLURM_JOB_ID=7", ""},
		{"RINGO_RANK=2 RINGO_WORLD_SIZE=4 " + openmpi, "openmpi prterun-h-9@1"},
		{"RINGO_RANK=1 RINGO_WORLD_SIZE=9 RINGO_STORE=tcp://h:1 " + openmpi, ""},
	} {
		l, found, err := fromEnv(environ(test.env))
		require.NoError(t, err, test.env)
		assert.True(t, found, test.env)
		assert.Equal(t, test.want, l.Job, test.env)
	}

	l, err := StoreFromEnv(environ(openmpi+"RINGO_JOB=mine").get, 0, 1)
	require.NoError(t, err)
	assert.Equal(t, "mine", l.Job)
}

func TestJobDir(t *testing.T) {
	m := machine{tempDir: "/tmp", uid: 1}
	assert.Equal(t, m.jobDir("a"), m.jobDir("a"), "the directory must be deterministic")
	assert.NotEqual(t, m.jobDir("a"), m.jobDir("b"), "jobs must not share a directory")

	otherUser := machine{tempDir: "/tmp", uid: 2}
	assert.NotEqual(t, m.jobDir("a"), otherUser.jobDir("a"), "users must not share a directory")
}

// With the real machine, repeated calls must find the same directory.
func TestFromEnvOfThisProcess(t *testing.T) {
	get := environ(openmpi).get
	a, found, err := FromEnv(get)
	b, _, _ := FromEnv(get)
	if err != nil || !found || a.Store != b.Store || !strings.HasPrefix(a.Store, "file:///") {
		t.Errorf("%+v, %+v, %v", a, b, err)
	}
}

func TestStoreFromEnv(t *testing.T) {
	for _, test := range []struct {
		env  string
		rank int
		want Launch
	}{
		{"", 0, Launch{}},
		{torchrun, 0, Launch{}},
		{"RINGO_STORE=tcp://h:1 RINGO_TOKEN=t", 0, Launch{Store: "tcp://h:1", Serve: true, Token: []byte("t")}},
		{"RINGO_STORE=tcp://h:1 RINGO_SERVE=false", 0, Launch{Store: "tcp://h:1"}},
		{"RINGO_STORE=tcp://h:1 RINGO_SERVE=1", 1, Launch{Store: "tcp://h:1", Serve: true}},
		{"RINGO_STORE=file:///d RINGO_SERVE=1", 1, Launch{Store: "file:///d"}},
	} {
		got, err := StoreFromEnv(environ(test.env).get, test.rank, 2)
		sameStore := got.Store == test.want.Store && got.Serve == test.want.Serve
		sameToken := string(got.Token) == string(test.want.Token)
		sameRank := got.Rank == test.rank && got.WorldSize == 2
		if err != nil || !sameStore || !sameToken || !sameRank {
			t.Errorf("%q: got %+v, %v", test.env, got, err)
		}
	}

	for _, text := range []string{"RINGO_STORE=x", "RINGO_STORE=tcp://h:1 RINGO_SERVE=maybe", "RINGO_TOKEN=a RINGO_TOKEN_FILE=b"} {
		if got, err := StoreFromEnv(environ(text).get, 0, 2); err == nil {
			t.Errorf("%q: got %+v", text, got)
		}
	}
	if got, err := StoreFromEnv(environ("").get, 2, 2); err == nil {
		t.Errorf("rank 2 of 2: got %+v", got)
	}
}

func FuzzParseAddress(f *testing.F) {
	for _, text := range []string{
		"tcp://h:1", "tcp://[::1]:29500", "tcp://[fe80::1%25eth0]:9", "file:///a/b%20c", "tcp://:1", "file://h/d", "etcd://h:1",
	} {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		a, err := ParseAddress(text)
		if err != nil {
			return
		}

		forms := 0
		for _, set := range []bool{a.HostPort != "", a.Dir != "", a.URL != nil} {
			if set {
				forms++
			}
		}
		require.Equal(t, 1, forms, "%q parsed as %+v", text, a)
	})
}

func TestLocalRankOverridesLauncher(t *testing.T) {
	for _, vars := range []string{torchrun, step, pod, openmpi + "RINGO_STORE=tcp://h:1 "} {
		l, _, err := fromEnv(environ(vars + "RINGO_LOCAL_RANK=0 RINGO_LOCAL_WORLD_SIZE=2"))
		require.NoError(t, err, vars)
		assert.Equal(t, [2]int{0, 2}, [2]int{l.LocalRank, l.LocalSize}, vars)

		_, _, err = fromEnv(environ(vars + "RINGO_LOCAL_RANK=2 RINGO_LOCAL_WORLD_SIZE=2"))
		assert.ErrorContains(t, err, "RINGO_LOCAL_RANK=2", vars)
	}
}
