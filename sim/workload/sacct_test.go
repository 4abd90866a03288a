package workload

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const parsable2 = "JobID|JobName|User|Partition|Constraints|Submit|Start|End|Timelimit|AllocTRES|ReqTRES\n" +
	"7_1|a b|ann|p|ib|100|105|165|02:00|cpu=4,gres/gpu:t4=2,gres/gpu=2,mem=8G,node=1|cpu=4,gres/gpu:t4=2\n"

// sacctDialects holds the same job in each of sacct's output formats.
var sacctDialects = map[string]string{
	"parsable2": parsable2,
	"parsable":  strings.ReplaceAll(parsable2, "\n", "|\n"),
	"tab":       strings.ReplaceAll(parsable2, "|", "\t"),
	"spaced":    strings.ReplaceAll(parsable2, "|", " | "),
	"aligned": `       JobID    JobName User Partition Constraints Submit Start End Timelimit                         AllocTRES
------------ ---------- ---- --------- ----------- ------ ----- --- --------- ---------------------------------
7_1          a long na+  ann         p          ib    100   105 165     02:00 cpu=4,gres/gpu:t4=2,mem=8G,node=1
7_1.batch         batch                               105   105 165           cpu=4,gres/gpu:t4=2,mem=8G,node=+
`,
	"json": `{
  "jobs": [{"job_id": 8, "array": {"job_id": 7, "task_id": {"set": true, "infinite": false, "number": 1}},
    "user": "ann", "partition": "p", "constraints": "ib", "state": {"current": ["COMPLETED"]},
    "time": {"submission": 100, "eligible": 100, "start": 105, "end": 165, "elapsed": 60, "limit": {"set": true, "number": 2}},
    "tres": {"allocated": [{"type": "cpu", "name": "", "count": 4}, {"type": "mem", "name": "", "count": 8192},
      {"type": "node", "name": "", "count": 1}, {"type": "gres", "name": "gpu:t4", "count": 2}]}}],
  "meta": {}}`,
	"yaml": `%YAML 1.1
---
meta: {}
jobs:
- job_id: 8
  array: {job_id: 7, task_id: 1}
  het: {job_id: 0, job_offset: null}
  user: ann
  partition: p
  constraints: ib
  state: {current: COMPLETED}
  time: {submission: 100, start: 105, end: 165, elapsed: 60, limit: 2}
  tres:
    allocated: [{type: cpu, name: null, count: 4}, {type: mem, count: 8192}, {type: node, count: 1}, {type: gres, name: "gpu:t4", count: 2}]
`,
}

func TestSacctDialects(t *testing.T) {
	for name, text := range sacctDialects {
		trace, err := Read(strings.NewReader(text), "")
		require.NoError(t, err, name)
		assert.Equal(t, "7_1 ann 0s+1m0s 2 cpus=2 gb=4 nodes=1 limit=2m0s wait=5s", describe(trace), name)
		assert.Equal(t, Request{Partition: "p", Constraint: "ib", GPUTypes: []string{"t4"}}, trace.Jobs[0].Request, name)
	}
}

func TestSacctDelimiterInValue(t *testing.T) {
	read := func(columns, values string) (*Trace, error) {
		return Read(strings.NewReader("JobID|"+columns+"|Submit|Start|End|AllocTRES\n1|"+values+"|0|0|9|gres/gpu=1\n"), "")
	}

	trace, err := read("Constraints|User", "a|b|c|ann")
	require.NoError(t, err)
	assert.Equal(t, "a|b|c", trace.Jobs[0].Request.Constraint)
	assert.Equal(t, "ann", trace.Jobs[0].User)

	for _, columns := range []string{"JobName|Constraints", "User|Partition"} {
		_, err := read(columns, "x|a|b")
		assert.ErrorContains(t, err, "line 2: the row has 8 fields, want 7", columns)
		assert.ErrorContains(t, err, "sacct --json", columns)
	}

	_, err = Read(strings.NewReader(strings.ReplaceAll(parsable2, "|", ",")), "")
	assert.ErrorContains(t, err, "sacct --json", "lists of resources contain commas")
}

func TestSacctLineBreakInValue(t *testing.T) {
	const text = "JobID|JobName|Submit|Start|End|AllocTRES\n1|a\nb|0|0|9|gres/gpu=1\n2||5|5|9|gres/gpu=1\n"
	trace, err := Read(strings.NewReader(text), "")
	require.NoError(t, err)
	require.Len(t, trace.Notes, 1)
	assert.Contains(t, trace.Notes[0].String(), "skipped 2 rows (first on line 2): the row has too few fields")
}

func TestIgnoredColumns(t *testing.T) {
	const text = "JobID|QOS|Reservation|NNodes|Submit|Start|End|Elapsed|AllocTRES\n" +
		"1|high||1|0|0|9|00:09|billing=1,gres/gpu=1,license/cad=1,node=1\n" +
		"JobID;Submit;Start;End;AllocTRES;NodeList\n" + // another query
		"2;0;0;9;gres/gpu=1;n1\n"
	trace, err := Read(strings.NewReader(text), "")
	require.NoError(t, err)
	assert.Len(t, trace.Jobs, 2)
	assert.Equal(t, []string{"license/cad", "QOS", "NodeList"}, trace.Ignored)
}

// TestPartitions checks that the CPU partition of a cluster with GPUs can be replayed.
func TestPartitions(t *testing.T) {
	const text = "JobID|Partition|Submit|Start|End|AllocTRES\n1|gpu|0|0|9|cpu=1,gres/gpu=1\n2|cpu|5|5|9|cpu=96\n"
	path := filepath.Join(t.TempDir(), "history")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))

	trace, err := ReadFile(path, "", "cpu", "other")
	require.NoError(t, err)
	assert.Equal(t, "2  0s+4s 96 cpus=1 wait=0s", describe(trace))
	assert.True(t, trace.CPUsAsGPUs)
}
