package workload

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/sim"
)

const (
	ringoHeader = "job_id,submit_s,duration_s,gpus"
	sacctHeader = "JobID|User|Submit|Start|End|Timelimit|AllocTRES\n"
	taskTable   = "a1,worker,2.0,Terminated,1000.0,1600.0,600.0,30.0,50.0,MISC\n" +
		"a1,ps,1.0,Terminated,1000.0,1600.0,600.0,30.0,,\n" + // no GPUs
		"b2,tensorflow,1.0,Running,1100.0,,600.0,30.0,100.0,T4\n" // no end time
	gavelTrace = "LM (batch size 5)\tx\tx\t-n\t1\t1000\t1\t1\t-1.000000\t7\n"
)

// samples holds short traces, their jobs as formatted by describe, and their skipped rows.
var samples = []struct {
	format  string
	text    string
	jobs    string
	skipped int
}{
	{
		format: "ringo",
		text: ringoHeader + ",user\n" +
			"2,5,1.5,4,ann\n" +
			"1,0,10,1,bob\n",
		jobs: "1 bob 0s+10s 1; 2 ann 5s+1.5s 4",
	},
	{
		// A byte order mark, CRLF, quotes, an ignored column and Unix times.
		format: "ringo",
		text: "\ufeff" + ringoHeader + ", x_note\r\n" +
			"123_4,1760000001,60,1,\"a,b\"\r\n" +
			"\r\n" +
			"5,1760000004,60,2,\r\n" +
			"c,1760000000,9,0,\r\n", // no GPUs
		jobs:    "123_4  0s+1m0s 1; 5  3s+1m0s 2",
		skipped: 1,
	},
	{
		format: "tiresias",
		text: "job_id,num_gpu,submit_time,iterations,model_name,duration,interval\n" +
			"1,4,0,100,vgg16,50,10\n",
		jobs: "1  0s+50s 4",
	},
	{
		format: "pollux",
		text: "name,time,application,num_replicas,batch_size\n" +
			"cifar10-0,30,cifar10,2,256\n",
		jobs: "0  30s+0s 2",
	},
	{
		format: "gavel",
		text:   gavelTrace,
		jobs:   "0  7s+0s 1",
	},
	{
		format: "philly",
		text: "timestamp,duration,num_gpus,cluster\n" +
			"2017-10-09 07:01:55,6.0,1,vc\n",
		jobs: "0 vc 0s+6s 1",
	},
	{
		// Two concatenated queries, with dates and with Unix times. Job 8+0 exceeds its limit.
		format: "sacct",
		text: sacctHeader +
			"7_1|u|2025-01-01T00:00:00|2025-01-01T00:00:05|2025-01-01T00:10:05|1-02:00:00|" +
			"billing=9,cpu=8,gres/gpu:a100=4,gres/gpu=4,gres/gpumem=80G,mem=62.50G,node=2\n" +
			"7_1.batch||2025-01-01T00:00:05|2025-01-01T00:00:05|2025-01-01T00:10:05||cpu=4,gres/gpu=2,node=1\n" + // a step
			"7_[2-9%2]|u|2025-01-01T00:00:00|Unknown|Unknown|10:00|\n" + // never ran
			sacctHeader +
			"8+0|v|1735689660|1735689660|1735689730|01:00|gres/gpu:t4=1\n" +
			"9|v|1735689660|1735689660|1735689730|UNLIMITED|cpu=1\n", // no GPUs
		jobs:    "7_1 u 0s+10m0s 4 cpus=2 gb=15.6 nodes=2 limit=26h0m0s wait=5s; 8+0 v 1m0s+1m10s 1 limit=1m10s wait=0s",
		skipped: 3,
	},
	{
		// A custom delimiter, memory per CPU, and a cluster without GPUs, whose CPUs count as GPUs.
		format: "sacct",
		text: "JobID;|;Elapsed;|;Submit;|;Start;|;End;|;NNodes;|;NCPUS;|;ReqMem;|;AllocTRES\n" +
			"4;|;00:00:17;|;2019-08-01T00:00:00;|;2019-08-01T00:00:01;|;Unknown;|;1;|;2;|;512000Kc;|;\n",
		jobs: "4  0s+17s 2 cpus=1 gb=0.488 nodes=1 wait=1s",
	},
	{
		// Raw columns and GPUs per node. The wait counts from Eligible.
		format: "sacct",
		text: "JobIDRaw|Submit|Eligible|Start|ElapsedRaw|TimelimitRaw|NNodes|ReqGRES|\n" +
			"4|10|20|23|5|2|2|gpu:v100:4|\n",
		jobs: "4  0s+5s 8 nodes=2 limit=2m0s wait=3s",
	},
	{
		// A job that two queries list, and that is then requeued.
		format: "sacct",
		text: sacctHeader +
			"1|u|0|0|5||gres/gpu=1\n" +
			sacctHeader +
			"1|u|0|0|9||gres/gpu=1\n" +
			"1|u|9|9|11||gres/gpu=1\n",
		jobs:    "1 u 0s+9s 1 wait=0s; 1 u 9s+2s 1 wait=0s",
		skipped: 1,
	},
	{
		format: "swf",
		text: "; Version: 2\n" +
			"1   50 -1 12 16 -1.00 -1 -1 -1 -1 1 -1 -1 -1 0 -1 -1 -1\n" +
			"2 60 7 30 -1 -1 -1 4 60 -1 1 9 -1 -1 0 -1 -1 -1\n" +
			"3 60 7 -1 -1 -1 -1 4 60 -1 5 9 -1 -1 0 -1 -1 -1\n", // no run time
		jobs:    "1  0s+12s 16; 2 9 10s+30s 4 limit=1m0s wait=7s",
		skipped: 1,
	},
	{
		format: "helios",
		text: "job_id,user,vc,gpu_num,cpu_num,node_num,state,submit_time,start_time,end_time,duration,queue\n" +
			"14,uA,vcB,4,16,1,FAILED,2020-06-01 18:00:00,2020-06-01 18:00:02,2020-06-01 18:00:42,40,2\n",
		jobs: "14 uA 0s+40s 4 cpus=4 nodes=1 wait=2s",
	},
	{
		// Mixed time zones, and a duration column that includes the wait.
		format: "acme",
		text: "job_id,user,node_num,gpu_num,cpu_num,mem_per_pod_GB,type,submit_time,start_time,end_time,duration\n" +
			"dlc1,u1,2,16,240,1000,Other,2023-05-01 11:00:00+08:00,2023-05-01 03:00:10+00:00,2023-05-01 03:00:18+00:00,18\n",
		jobs: "dlc1 u1 0s+8s 16 cpus=15 gb=125 nodes=2 wait=10s",
	},
	{
		format:  "alibaba2020",
		text:    taskTable,
		jobs:    "a1/worker  0s+10m0s 2 cpus=6 gb=30",
		skipped: 2,
	},
	{
		format: "alibaba2023",
		text: "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos,pod_phase,creation_time,deletion_time,scheduled_time\n" +
			"p0,6000,1024,1,460,,LS,Running,40,90,42\n" +
			"p1,6000,1024,1,1000,,BE,Pending,50,60,\n", // never ran
		jobs:    "p0  0s+48s 1 cpus=6 gb=1 nodes=1 wait=2s",
		skipped: 1,
	},
	{
		// The complete attempts of app_1 take 10 s and 20 s, and app_2 never ran.
		format: "philly-json",
		text: `[
		{"jobid": "app_1", "user": "c", "submitted_time": "2017-10-07 01:00:00", "attempts": [
			{"start_time": "2017-10-07 01:00:09", "end_time": "2017-10-07 01:00:19", "detail": [{"gpus": ["gpu0", "gpu1"]}]},
			{"start_time": "None", "end_time": null, "detail": []},
			{"start_time": "2017-10-07 01:00:30", "end_time": "2017-10-07 01:00:50", "detail": [{"gpus": ["gpu2", "gpu3"]}]}]},
		{"jobid": "app_2", "submitted_time": "2017-10-07 01:00:00", "attempts": []}]`,
		jobs:    "app_1 c 0s+30s 2 nodes=1 wait=9s",
		skipped: 1,
	},
}

// zeroField matches the fields that describe omits, such as "cpus=0 " and "limit=0s ".
var zeroField = regexp.MustCompile(`\w+=0s? `)

// describe lists each job's label, user, submission, duration and GPUs, and its other nonzero fields.
func describe(t *Trace) string {
	var jobs []string
	for _, a := range t.Jobs {
		text := fmt.Sprintf("%s %s %v+%v %d cpus=%g gb=%.3g nodes=%d limit=%v ",
			a.Label(), a.User, a.Submit, a.Duration, a.GPUs, a.CPUs, a.MemoryGB, a.Nodes, a.Limit)
		text = zeroField.ReplaceAllString(text, "")
		if a.Wait != nil {
			text += "wait=" + a.Wait.String()
		}
		jobs = append(jobs, strings.TrimSpace(text))
	}
	return strings.Join(jobs, "; ")
}

func TestFormats(t *testing.T) {
	for _, s := range samples {
		t.Run(s.format, func(t *testing.T) {
			trace, err := Read(strings.NewReader(s.text), "")
			require.NoError(t, err)
			assert.Equal(t, s.format, trace.Format)
			assert.Equal(t, s.jobs, describe(trace))

			skipped := 0
			for _, n := range trace.Notes {
				if n.Skipped {
					skipped += n.Rows
				}
			}
			assert.Equal(t, s.skipped, skipped)
		})
	}
}

func TestMalformed(t *testing.T) {
	for _, test := range []struct{ text, wantError string }{
		{ringoHeader + ",min_gpus\n1,0,10,2,9", "line 2: min_gpus"},
		{ringoHeader + ",max_gpus\n1,0,10,2,1", "line 2: max_gpus"},
		{ringoHeader + ",bytes\n1,0,10,2,-1", "line 2: bytes"},
		{ringoHeader + ",bytes\n1,0,10,2,1e8", "line 2: step_s"},
		{ringoHeader + ",overlap\n1,0,10,2,7", "line 2: overlap"},
		{ringoHeader + ",step\n1,0,10,2,7", `line 1: column "step" is unknown`},
		{ringoHeader + "\n\n1,0,,2", `line 3: duration_s is ""`},
		{ringoHeader + "\n1,0,5", "line 2: gpus is missing"},
		{ringoHeader + "\n1,0,5,1\n1,0,5,1", "line 3: job_id"},
		{ringoHeader + "\n1,0,5,0", "no jobs to replay; skipped 1 row (line 2): no GPUs"},
		{sacctHeader + "1|u|0|noon|9||", `line 2: Start is "noon"`},
		{sacctHeader + "1|u|0|1|9|long|", "line 2: Timelimit"},
		{sacctHeader + "1|u|0|1|9||gres/gpu=x", "line 2: AllocTRES"},
		{"job_id;gpu_milli;num_gpu\n", "the separator is a semicolon"},
		{"job_id;submit_s;duration_s;gpus\n1;0;3.600;8", "the separator is a semicolon"},
		{"job_id\tsubmit_s\tduration_s\tgpus\n1\t0\t9\t8", "or a tab"},
		{"# job_id,model,submit_s,duration_s,gpus\n1,res50,0,600,8", "the header starts with #"},
		{ringoHeader + "\r1,0,10,1\r", "carriage returns"},
		{"JobID|State\n", "line 1: column Submit is missing"},
		{"JobID    JobName\n-------- -------\n", "column Submit is missing"},
		{"JobID Submit Start End AllocTRES\n----- ------ ----- --- ---------\n1     0      0     9   cpu=8,gr+", "AllocTRES is truncated"},
		{"1|u|0|0|9|COMPLETED|cpu=1", "sacct --noheader"},
		{"{\"jobs\": [\n{\"job_id\": \"x\"}]}", "line 2"},
		{"{\"jobs\": [", "invalid output of sacct --json"},
		{"; comment\n1 0 0 x" + strings.Repeat(" 1", 14), "line 2: run time"},
		{"a1,i,u,Terminated,900.0,1600.0", "pai_task_table.csv"},
		{"[\n{\"submitted_time\": \"1\"},\n{}]", "line 3: Philly job: submitted_time"},
		{"[\n{\"submitted_time\": \"1\"}", "line 2"},
	} {
		_, err := Read(strings.NewReader(test.text), "")
		assert.ErrorContains(t, err, test.wantError)
	}
}

// TestAlibabaJobTable checks that ReadFile finds the job table, according to which user u submitted
// job a1 10 s before its task started.
func TestAlibabaJobTable(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("tasks.csv", []byte(taskTable), 0o600))
	require.NoError(t, os.WriteFile("pai_job_table.csv", []byte("a1,i,u,Terminated,990.0,1600.0\n"), 0o600))

	trace, err := ReadFile("tasks.csv", "")
	require.NoError(t, err)
	assert.Equal(t, "a1/worker u 0s+10m0s 2 cpus=6 gb=30 wait=10s", describe(trace))
}

func TestThroughputs(t *testing.T) {
	const table = `{"v100": {"('LM (batch size 5)', 1)": {"null": 100}}, "k80": {"('LM (batch size 5)', 1)": {"null": 25}}}`
	trace, err := Read(strings.NewReader(gavelTrace), "")
	require.NoError(t, err)

	c := &sim.Cluster{Nodes: []sim.Node{{Type: "k80"}}}
	require.NoError(t, trace.ApplyThroughputs(strings.NewReader(table), c))
	assert.Equal(t, 10*time.Second, trace.Jobs[0].Duration) // 1,000 steps on the fastest type
	assert.InDelta(t, 0.25, c.Nodes[0].GPUSpeed(trace.Jobs[0].Job), 1e-9)

	c.Nodes[0].Type = "h100"
	assert.ErrorContains(t, trace.ApplyThroughputs(strings.NewReader(table), c), `"h100"; available: k80, v100`)
}

// FuzzRead checks that every accepted trace contains valid jobs in arrival order.
func FuzzRead(f *testing.F) {
	for _, s := range samples {
		f.Add([]byte(s.text), s.format)
		f.Add([]byte(s.text), "")
	}
	for _, text := range sacctDialects {
		f.Add([]byte(text), "")
	}
	f.Fuzz(func(t *testing.T, text []byte, format string) {
		trace, err := Read(bytes.NewReader(text), format)
		if err != nil {
			return
		}

		require.NotEmpty(t, trace.Jobs)
		last := time.Duration(-1)
		for _, a := range trace.Jobs {
			require.Positive(t, a.GPUs, "%+v", a)
			require.GreaterOrEqual(t, a.Duration, time.Duration(0), "%+v", a)
			require.GreaterOrEqual(t, a.Submit, time.Duration(0), "%+v", a)
			require.GreaterOrEqual(t, a.At, last, "%+v", a)
			last = a.At
		}
	})
}

func readJobs(data []byte) (string, error) {
	trace, err := Read(bytes.NewReader(data), "")
	if err != nil {
		return "", err
	}
	return describe(trace), nil
}

func TestSavedDifferently(t *testing.T) {
	for _, s := range samples {
		t.Run(s.format, func(t *testing.T) { resave.Check(t, s.text, readJobs) })
	}
}

func TestSpreadsheetsAndPandas(t *testing.T) {
	for _, text := range []string{
		"," + ringoHeader + "\n0,1,0,10,1\n1,2,5,20,4\n",
		"Unnamed: 0," + ringoHeader + "\n0,1,0.0,10.0,1.0\n1,2,5.0,20.0,4.0\n",
		ringoHeader + ",,\n1,0,10,1,,\n,,,,,\n2,5,20,4,,\n",
		"# my jobs\n" + ringoHeader + "\n1,0,10,1\n#3,0,10,1\n2,5,20,4\n",
	} {
		trace, err := Read(strings.NewReader(text), "")
		require.NoError(t, err, text)
		assert.Equal(t, "1  0s+10s 1; 2  5s+20s 4", describe(trace), text)
		assert.Empty(t, trace.Ignored, text)
		assert.Len(t, trace.Notes, strings.Count(text, "#3"), text)
	}
}

func TestTooManyLines(t *testing.T) {
	_, err := Read(strings.NewReader(ringoHeader+strings.Repeat("\n", maxLines+1)), "")
	assert.ErrorIs(t, err, input.ErrTooLarge)
}

func TestResavedThroughputs(t *testing.T) {
	const table = "{\n\"v100\": {\n\"('LM (batch size 5)', 1)\": {\"null\": 2.5}\n}\n}\n"
	resave.Check(t, table, func(text []byte) (throughputTable, error) { return readThroughputs(bytes.NewReader(text)) })
}
