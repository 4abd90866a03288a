package slurm

import (
	"encoding/csv"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var fidelitySeed = flag.Uint64("fidelity", 0, "run TestFidelity on the workload with this positive seed")

// users are accounts that every Debian system has.
var users = []string{"daemon", "bin", "sys"}

// A timedJob is a job of the fidelity workload. Times are in seconds.
type timedJob struct {
	submit, duration float64
	gpus, limit      int
	user             string
}

// nodes returns the number of two-GPU nodes that j needs.
func (j timedJob) nodes() int { return (j.gpus + 1) / 2 }

// timedJobs returns 24 jobs that keep 8 GPUs busy for about four minutes.
func timedJobs(seed uint64) (jobs []timedJob) {
	r := rand.New(rand.NewPCG(seed, 0))
	sizes := []int{1, 1, 1, 1, 1, 2, 2, 2, 2, 4, 4, 6} // each is used twice

	now := 0.0
	for _, i := range r.Perm(2 * len(sizes)) {
		jobs = append(jobs, timedJob{
			submit:   now,
			duration: float64(40+r.IntN(160)) / 4, // 10 to 50 s, in whole steps of a quarter of a second
			gpus:     sizes[i/2],
			limit:    60 * (1 + r.IntN(3)), // whole minutes, as sbatch needs
			user:     users[r.IntN(len(users))],
		})
		now += 3 * r.ExpFloat64()
	}
	return jobs
}

// A trial runs the workload on its own cluster of four nodes.
type trial struct {
	*cluster
	jobs                    []timedJob
	ringsim, program, trace string
}

// TestFidelity compares simulated and real completion times.
func TestFidelity(t *testing.T) {
	if *fidelitySeed == 0 {
		t.Skip("takes five minutes; run it with -fidelity SEED")
	}
	t.Log("seed", *fidelitySeed)

	require.NoError(t, os.Chmod(binDir, 0o755)) // the jobs belong to other users
	base := trial{
		jobs:    timedJobs(*fidelitySeed),
		ringsim: build(t, "cmd/ringsim"),
		program: build(t, "examples/scheduled"),
	}

	for name, compare := range map[string]func(*trial){
		"fifo":      func(tr *trial) { tr.compareDeployment("fifo") },
		"las":       func(tr *trial) { tr.compareDeployment("las,round=10s") },
		"backfill":  func(tr *trial) { tr.compareSlurm("PriorityType=priority/basic\n", "age=0,fairshare=0") },
		"fairshare": func(tr *trial) { tr.compareSlurm(multifactor, "age=1000,fairshare=10000,period=1m") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			tr := base
			tr.cluster = newCluster(t)
			tr.trace = tr.writeTrace("nominal.csv", 0)
			compare(&tr)
		})
	}
}

// writeTrace writes the workload, with an overhead added to each run time, and returns its path.
func (tr *trial) writeTrace(name string, overhead time.Duration) string {
	trace := "job_id,submit_s,duration_s,gpus,nodes,limit_s,user\n"
	for i, j := range tr.jobs {
		trace += fmt.Sprintf("%d,%.3f,%.3f,%d,%d,%d,%s\n",
			i+1, j.submit, j.duration+overhead.Seconds(), j.gpus, j.nodes(), j.limit, j.user)
	}
	return tr.write(name, trace)
}

// measureLaunch returns the run time of a job without steps.
func (tr *trial) measureLaunch() time.Duration {
	began := time.Now()
	tr.run("srun", tr.program, "-dir", tr.dir, "-duration", "0")
	overhead := time.Since(began)
	tr.t.Log("launch overhead", overhead)
	return overhead
}

// share opens a directory from t.TempDir to other users.
func share(t *testing.T, dir string) {
	require.NoError(t, os.Chmod(filepath.Dir(dir), 0o755))
}

// compareDeployment lets ringsim schedule the jobs.
func (tr *trial) compareDeployment(policy string) {
	tr.configureGPUs(4, "")
	tr.boot()
	tr.awaitNodes()

	log := tr.deploy(tr.ringsim, "--launcher", "slurm", "--dir", tr.dir, "--trace", tr.trace, "--policy", policy,
		"--retries", "0", "--jobs", tr.path("real.csv"),
		"--command", tr.program+` -dir "$RINGSIM_DIR" -duration $RINGSIM_DURATION`)
	tr.t.Logf("%d preemptions", strings.Count(log, "stopped job="))

	// Despite preemptions, every job must have run all its steps, of which there are four per second.
	for i, j := range tr.jobs {
		final, err := filepath.Glob(tr.path(fmt.Sprintf("job-%d/checkpoint-*-%g.zip", i+1, 4*j.duration)))
		require.NoError(tr.t, err)
		assert.NotEmpty(tr.t, final, "job %d", i+1)
	}

	measured := tr.column(tr.read("real.csv"), "jct_s")
	assert.Less(tr.t, tr.predictionError(tr.trace, policy, measured), 0.061) // the error that Blox reports
}

// The jobs last seconds instead of hours, so Slurm's intervals are shortened too.
const scheduling = `SchedulerParameters=bf_interval=2,bf_resolution=1,batch_sched_delay=0,sched_interval=1
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStoragePass=%s/munge.sock
AccountingStorageTRES=gres/gpu
`

// Unless it enforces limits, Slurm does not charge a job for its last, partial period.
const multifactor = `PriorityType=priority/multifactor
PriorityWeightAge=1000
PriorityWeightFairshare=10000
PriorityCalcPeriod=1
AccountingStorageEnforce=limits
`

// compareSlurm lets Slurm schedule the jobs. It simulates both the workload and the history from sacct.
func (tr *trial) compareSlurm(priority, options string) {
	share(tr.t, tr.dir)
	tr.configureGPUs(4, fmt.Sprintf(scheduling, tr.dir)+priority)
	tr.startAccounting()
	tr.boot()
	tr.awaitNodes()

	withLaunch := tr.writeTrace("with-launch.csv", tr.measureLaunch())
	tr.submitAll()
	tr.await(10*time.Minute, "", "squeue", "--noheader")
	history, measured := tr.readHistory()

	policy := "slurm,interval=2s," + options
	for _, trace := range []string{withLaunch, tr.write("sacct.txt", history)} {
		assert.Less(tr.t, tr.predictionError(trace, policy, measured), 0.1, history)
	}
	for _, control := range []string{policy, "fifo", "fifo-backfill"} { // logged for comparison
		tr.predictionError(tr.trace, control, measured)
	}
}

// readHistory waits until sacct has all jobs, and returns its records and the completion times.
func (tr *trial) readHistory() (history string, completionTimes []float64) {
	// The commands run through env so that the last one can set a variable.
	sacct := []string{"sacct", "--user=" + strings.Join(users, ","), "--allocations", "--parsable2", "--starttime=now-1hour"}
	allCompleted := "State" + strings.Repeat("\nCOMPLETED", len(tr.jobs))
	tr.await(time.Minute, allCompleted, "env", append(sacct, "--format=State")...)
	history = tr.run("env", append(sacct, "--format=JobID,User,Submit,Eligible,Start,End,Elapsed,Timelimit,State,AllocTRES")...)

	times := tr.run("env", slices.Concat([]string{"SLURM_TIME_FORMAT=%s"}, sacct, []string{"--delimiter=,", "--format=Submit,End"})...)
	completionTimes = tr.column(times, "End")
	for i, submit := range tr.column(times, "Submit") {
		completionTimes[i] -= submit
	}
	return history, completionTimes
}

const accounting = `AuthInfo=socket=%[1]s/munge.sock
DbdHost=localhost
SlurmUser=root
PidFile=%[1]s/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=root
`

// startAccounting starts MariaDB and slurmdbd, which only the emulated host can reach, and adds the users.
func (c *cluster) startAccounting() {
	need(c.t, "slurmdbd", "mariadbd", "mariadb")
	require.NoError(c.t, os.Mkdir(c.path("db"), 0o700))

	server := []string{"--no-defaults", "--user=root", "--datadir=" + c.path("db"), "--innodb-flush-log-at-trx-commit=0"}
	c.run("mariadb-install-db", append(server, "--force", "--auth-root-authentication-method=normal")...)
	c.daemon("mariadbd", append(server, "--socket="+c.path("db/socket"), "--bind-address=127.0.0.1")...)
	c.await(time.Minute, "", "mariadb", "--no-defaults", "--host=127.0.0.1", "--execute=do 1")

	c.write("slurmdbd.conf", fmt.Sprintf(accounting, c.dir))
	c.daemon("slurmdbd", "-D")
	c.await(time.Minute, "", "sacctmgr", "--noheader", "list", "cluster")

	c.run("sacctmgr", "--immediate", "add", "cluster", "test")
	c.run("sacctmgr", "--immediate", "add", "account", "lab")
	c.run("sacctmgr", "--immediate", "add", "user", strings.Join(users, ","), "account=lab")
}

// submitAll calls sbatch at each job's submission time.
func (tr *trial) submitAll() {
	began := time.Now()
	for i, j := range tr.jobs {
		dir := tr.path(fmt.Sprint("job-", i+1))
		tr.run("install", "--directory", "--owner="+j.user, dir)
		script := fmt.Sprintf("srun %s -duration %gs", tr.program, j.duration)
		if j.gpus > 1 { // the node names do not resolve
			script = "RINGO_STORE=file://$PWD/store " + script
		}

		arrival := began.Add(time.Duration(j.submit * float64(time.Second)))
		time.Sleep(time.Until(arrival)) //nolint:forbidigo // replays the arrivals
		tr.run("setpriv", "--reuid="+j.user, "--regid="+j.user, "--clear-groups",
			"sbatch", "--chdir="+dir,
			fmt.Sprint("--nodes=", j.nodes()),
			fmt.Sprint("--ntasks=", j.gpus),
			fmt.Sprint("--gres=gpu:", j.gpus/j.nodes()),
			fmt.Sprint("--time=", j.limit/60),
			"--wrap="+script)
	}
}

// predictionError simulates a trace and returns the error of its mean completion time, relative to the
// smaller of the two means.
func (tr *trial) predictionError(trace, policy string, measured []float64) float64 {
	tr.run(tr.ringsim, "run", "--cluster", tr.path("slurm.conf"), "--trace", trace, "--policy", policy,
		"--jobs", tr.path("simulated.csv"))

	var actual, simulated, perJob float64 // means over the jobs
	n := float64(len(measured))
	for i, jct := range tr.column(tr.read("simulated.csv"), "jct_s") {
		actual += measured[i] / n
		simulated += jct / n
		perJob += math.Abs(jct/measured[i]-1) / n
	}

	tr.t.Logf("%s on %s: mean JCT %.1f s real, %.1f s simulated (%+.1f%%); mean error per job %.1f%%",
		policy, filepath.Base(trace), actual, simulated, 100*(simulated/actual-1), 100*perJob)
	return math.Abs(simulated-actual) / min(simulated, actual)
}

// column returns a column of a CSV table with one row per job.
func (tr *trial) column(table, name string) (values []float64) {
	rows, err := csv.NewReader(strings.NewReader(table)).ReadAll()
	require.NoError(tr.t, err)
	require.Len(tr.t, rows, 1+len(tr.jobs), table)

	for _, row := range rows[1:] {
		x, err := strconv.ParseFloat(row[slices.Index(rows[0], name)], 64)
		require.NoError(tr.t, err)
		values = append(values, x)
	}
	return values
}
