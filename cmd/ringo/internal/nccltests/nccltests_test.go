package nccltests

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/test/resave"
)

// The logs in testdata have the layouts of five generations of nccl-tests, all with these invented figures.
var points = []Point{{8, 12, 0}, {1024, 15, 0.1}, {1 << 20, 50, 31.46}}

func readLogs(t testing.TB) map[string]string {
	paths, _ := filepath.Glob("testdata/*.log")
	require.Len(t, paths, 5)

	logs := map[string]string{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		logs[filepath.Base(path)] = string(text)
	}
	return logs
}

func TestReleases(t *testing.T) {
	const debug = "node1:4100:4177 [0] NCCL INFO Connected all rings\n"
	disturbances := map[string]*strings.Replacer{
		"none":                strings.NewReplacer(),
		"srun --label":        strings.NewReplacer("\n", "\n 0: "),
		"mpirun --tag-output": strings.NewReplacer("\n", "\n[1,0]<stdout>:"),
		"build before":        strings.NewReplacer("# nThread", "Linking build/sendrecv_perf\n# nThread"),
		"terminal":            strings.NewReplacer("\n", "\r\n"),
		"debug between rows":  strings.NewReplacer("\n", "\n"+debug),
		"debug in Docker":     strings.NewReplacer("\n", "\n3f9c"+debug),
		"debug within rows":   strings.NewReplacer("   -1", "   -1"+debug, "31.46", "31.46"+debug),
		"debug after a word":  strings.NewReplacer(" sum", " sum"+debug),
	}

	for name, text := range readLogs(t) {
		want := &Log{Operation: bench.AllReduce, Type: "float32", Ranks: 4, Hosts: 2, Points: points}
		if strings.HasPrefix(name, "2.") {
			want.Version = "2.29.7"
		}
		for disturbance, replacer := range disturbances {
			log, err := Parse(strings.NewReader(replacer.Replace(text)), name)
			assert.NoError(t, err, "%s, %s", name, disturbance)
			assert.Equal(t, want, log, "%s, %s", name, disturbance)
		}
	}
}

func TestOtherTests(t *testing.T) {
	allReduce := readLogs(t)["2022-count-of-errors.log"]
	allGather := strings.NewReplacer("sum", "none", "float", "half").Replace(allReduce)

	log, err := Parse(strings.NewReader(allGather+allReduce), "all_gather_perf.txt")
	require.NoError(t, err)
	omitted := []string{"another test of float32 with 4 ranks on 2 hosts"}
	assert.Equal(t, &Log{Operation: "allgather", Type: "float16", Ranks: 4, Hosts: 2, Points: points, Omitted: omitted}, log)

	withoutOperator := strings.ReplaceAll(readLogs(t)["2019-largest-error.log"], "sum", "   ")
	log, err = Parse(strings.NewReader(withoutOperator), "alltoall_perf.txt")
	require.NoError(t, err)
	assert.Equal(t, &Log{Operation: "alltoall", Type: "float32", Ranks: 4, Hosts: 2, Points: points}, log)

	log, err = Parse(strings.NewReader(strings.Replace(allReduce, "0 OK", "3 FAILED", 1)), "")
	require.NoError(t, err)
	assert.True(t, log.Failed)
}

func TestRejectedLogs(t *testing.T) {
	allReduce := readLogs(t)["2022-count-of-errors.log"]
	tests := []struct{ old, new, want string }{
		{"busbw", "", "found no results"},
		{"sum", "max", "found no results"},
		{" time", " cputime", "without -C"},
		{"3 Group  0", "3 Group  1", "NCCL_TESTS_SPLIT"},
		{"sum", "none", "does not say which test"},     // alltoall_perf
		{"  -1", "   0", "does not say which test"},    // reduce_perf
		{"262144", "65536", "does not say which test"}, // reduce_scatter_perf
		{"31.46", "20.97", "does not say which test"},  // sendrecv_perf
		{"# nThread", "./hypercube_perf -b 8\n# nThread", "cannot compare"},
	}
	for _, test := range tests {
		_, err := Parse(strings.NewReader(strings.ReplaceAll(allReduce, test.old, test.new)), "out.txt")
		assert.ErrorContains(t, err, test.want, test.new)
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range readLogs(f) {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		log, err := Parse(strings.NewReader(text), "")
		if err != nil {
			return
		}
		assert.NotEmpty(t, log.Points)
		_, err = json.Marshal(log)
		assert.NoError(t, err)
	})
}

func TestOperationOf(t *testing.T) {
	for name, want := range map[string]bench.Operation{
		"allreduce_perf.log":               "allreduce",
		"nccl-AllReduce-8.out":             "allreduce",
		"all_gather_2gpus.out":             "allgather",
		"Reduce Scatter.txt":               "reducescatter",
		"reduce_perf":                      "reduce",
		"all-to-all_v100.log":              "alltoall",
		"alltoallv_perf":                   "alltoallv",
		"allreduce_allgather.txt":          "",
		"reduced-clocks.log":               "",
		"small_reduce.log":                 "reduce",
		"all_gather_perf-vs-allreduce.log": "allgather",
		"ncclAllReduce8.log":               "allreduce",
		"slurm-123.out":                    "",
	} {
		assert.Equal(t, want, OperationOf(name), name)
	}
}

func TestSeveralRuns(t *testing.T) {
	clean := readLogs(t)["2022-count-of-errors.log"]
	only := func(size string) string {
		var kept strings.Builder
		for line := range strings.Lines(clean) {
			if fields := strings.Fields(line); len(fields) == 0 || line[0] == '#' || fields[0] == size {
				kept.WriteString(line)
			}
		}
		return kept.String()
	}
	announced := func(program, text string) string { return "# Collective test starting: " + program + "\n" + text }
	killed, _, _ := strings.Cut(only("8"), "# Out of bounds")

	for _, test := range []struct {
		name, text string
		omitted    []string
	}{
		{"sweep.log", only("1024") + only("8") + only("1048576"), nil},
		{"sweep.log", killed + only("1024") + only("1048576"), nil},
		{"twice.log", clean + strings.ReplaceAll(clean, "31.46", "99.99"), []string{"all but the first result for each size"}},
		{"allreduce.log", announced("broadcast_perf", clean) + announced("all_reduce_perf", clean),
			[]string{"broadcast of float32 with 4 ranks on 2 hosts"}},
		{"sizes.log", clean + strings.ReplaceAll(clean, "node2", "node1"), []string{"allreduce of float32 with 4 ranks on 1 host"}},
	} {
		log, err := Parse(strings.NewReader(test.text), test.name)
		require.NoError(t, err)
		assert.Equal(t, &Log{Operation: bench.AllReduce, Type: "float32", Ranks: 4, Hosts: 2, Points: points, Omitted: test.omitted}, log)
	}

	for _, name := range []string{"reduce.log", "broadcast-x.log", "reduce_scatter_perf.log", "all_gather.log"} {
		_, err := Parse(strings.NewReader(clean), name)
		assert.ErrorContains(t, err, "its columns are those of another test", name)
	}

	types := strings.ReplaceAll(clean, "float", "int32") + clean + strings.ReplaceAll(clean, "sum", "max")
	log, err := Parse(strings.NewReader(types), "")
	require.NoError(t, err)
	assert.Equal(t, "float32", log.Type)
	assert.Equal(t, []string{"allreduce of int32 with 4 ranks on 2 hosts", otherRows}, log.Omitted)
}

func TestSavedDifferently(t *testing.T) {
	for name, clean := range readLogs(t) {
		resave.Check(t, clean, func(data []byte) (*Log, error) { return Parse(bytes.NewReader(data), name) })
	}
}
