package versus

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/emulate"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// fourHosts has links that carry 1000 bytes per microsecond.
var fourHosts = Config{
	Options: workload.Options{Type: "float32"},
	Network: Network{Spec: emulate.Spec{Hosts: 4, Gbit: 8, Latency: 7 * time.Microsecond}},
}

func TestLowerBound(t *testing.T) {
	const resNet50 = 102_228.128
	// The bounds for 64,000 bytes, with one and two ranks per host.
	for operation, bounds := range map[string][]float64{
		"allreduce": {96 + 7, 96 + 7},
		"allgather": {48 + 7, 48 + 7},
		"broadcast": {64 + 7, 64 + 7},
		"alltoall":  {48 + 7, 96 + 7},
		"inflight":  {64*96 + 7, 64*96 + 7},
		"gradients": {1.5*resNet50 + 7, 1.5*resNet50 + 7},
		"fused":     {1.5*resNet50 + 7, 1.5*resNet50 + 7},
		"barrier":   {7, 7},
		"pingpong":  {2 * (64 + 7), 0},
		"gatherv":   {0, 0},
	} {
		k := workload.Case{Operation: operation, Bytes: 64_000}
		got := []float64{fourHosts.lowerBound(Job{Auto, 4}, k), fourHosts.lowerBound(Job{Auto, 8}, k)}
		assert.InDeltaSlice(t, bounds, got, 1e-6, operation)
	}
	assert.Zero(t, Config{Options: fourHosts.Options}.lowerBound(Job{Auto, 4}, reduceCase))
}

func TestLowerBoundUnderConditions(t *testing.T) {
	// The bounds of allreduce, allgather, broadcast and gather, for 64,000 bytes.
	ideal := []float64{96 + 7, 48 + 7, 64 + 7, 48 + 7}
	for conditions, want := range map[string][]float64{
		"flow=1,slow=1,loss=0.1,buffer=9K":  ideal,
		"sites=0011,uplink=16":              ideal,
		"sites=0001,uplink=2":               {256 + 7, 128 + 7, 256 + 7, 48 + 7},
		"sites=0123,uplink=4,distance=10us": {192 + 17, 96 + 17, 128 + 17, 48 + 7},
		"sites=0101,distance=50us":          {96 + 7, 57, 64 + 7, 48 + 7},
	} {
		c := withConditions(t, conditions)
		var got []float64
		for _, operation := range []string{"allreduce", "allgather", "broadcast", "gather"} {
			got = append(got, c.lowerBound(Job{Auto, 4}, workload.Case{Operation: operation, Bytes: 64_000}))
		}
		assert.InDeltaSlice(t, want, got, 1e-6, conditions)
	}
}

// withConditions returns fourHosts on a network with the given conditions.
func withConditions(t *testing.T, conditions string) Config {
	spec, err := emulate.Parse("4," + conditions)
	require.NoError(t, err)
	spec.Gbit = fourHosts.Network.Gbit
	spec.Latency = fourHosts.Network.Latency
	return Config{Options: fourHosts.Options, Network: Network{Spec: spec, Emulator: new(fakeEmulator)}}
}

// A fakeEmulator takes the same CPU time for each measurement.
type fakeEmulator struct {
	cost   time.Duration
	totals emulate.Record
}

func (*fakeEmulator) String() string { return "fake" }

// Record adds one second in which four links are busy.
func (e *fakeEmulator) Record() emulate.Record {
	e.totals.Packets += 1000
	e.totals.Transmission += 4 * time.Second
	e.totals.Active += time.Second
	e.totals.CPU += e.cost
	return e.totals
}

func TestNoVerdictOnOverloadedMachine(t *testing.T) {
	compare := func(cost time.Duration) *Results {
		config := configOf(fake(ringo, goodReply), fake("peer", slowReply))
		config.Rounds = 6
		config.Restart = 6
		config.Network = Network{Spec: fourHosts.Network.Spec, Emulator: &fakeEmulator{cost: cost}}
		r, err := Run(t.Context(), config)
		require.NoError(t, err)
		return r
	}

	report := markdown(t, compare(100*time.Millisecond))
	assert.Contains(t, report, "| 3.00 | 3.00–3.00 | ahead |")
	assert.NotContains(t, strings.ToLower(report), "no verdict")

	r := compare(900 * time.Millisecond)
	report = markdown(t, r)
	assert.Regexp(t, `No verdict:\*\* .* allreduce:1M and 1 more\. .* 90% of a CPU`, report)
	assert.Regexp(t, `try --emulate 4 --gbit (3\.3|1\.6) --latency 7us\.`, report, "with several CPUs, or one")
	assert.Contains(t, report, "| allreduce:1M | 2 | 6 | peer x | - | - | none |")
	assert.NotContains(t, report, "3.00")

	plot := func(w io.Writer) error { return r.Plot(w, "svg") }
	for _, write := range []func(io.Writer) error{r.WriteCSV, r.WriteJSON, plot} {
		var output strings.Builder
		require.NoError(t, write(&output))
		assert.Contains(t, output.String(), "could not carry")
		assert.NotContains(t, output.String(), `"ratio"`)
	}
}

// TestOverloadOfTypicalRound checks that any library can overload the machine, but a single round cannot.
func TestOverloadOfTypicalRound(t *testing.T) {
	punctual := emulate.Record{Packets: 1, Transmission: time.Millisecond, Active: time.Millisecond}
	late := punctual
	late.Lateness = time.Millisecond

	own, peer := timed(ringo), timed("peer")
	job := []*contender{own, peer}
	own.traffic[reduceCase] = []emulate.Record{punctual, late, punctual}
	assert.Nil(t, fourHosts.Network.findOverload(job, reduceCase))

	peer.traffic[reduceCase] = []emulate.Record{late, punctual, late}
	assert.Equal(t, &overload{"peer x", late}, fourHosts.Network.findOverload(job, reduceCase))
	assert.Nil(t, fourHosts.Network.findOverload(job, scanCase))
}

func TestShareOfLowerBound(t *testing.T) {
	own := timed(ringo, 100, 125, 125, 200, 200, 250)
	peer := timed("peer", 400, 400, 400, 400, 400)
	c := view{}.compare([]*contender{own, peer}, own, reduceCase, 100)
	assert.Equal(t, "65.0% (40.0–100.0)", c.Share.String())
	assert.Equal(t, "25.0%", c.Ratios[0].Share.String(), "five rounds give no interval")
}

func TestReportsRecordConditions(t *testing.T) {
	r := &Results{config: withConditions(t, "flow=1,loss=0.01")}
	for _, write := range []func(io.Writer) error{r.WriteMarkdown, r.WriteCSV, r.WriteJSON} {
		var report strings.Builder
		require.NoError(t, write(&report))
		assert.Contains(t, report.String(), "4 emulated hosts, 8 Gbit/s, 7µs one way, flow=1,loss=0.01")
		assert.Contains(t, report.String(), "--emulate 4,flow=1,loss=0.01 --gbit 8 --latency 7us")
	}
}

func TestReportShowsBoundAndSpread(t *testing.T) {
	own, peer := timed(ringo), timed("mpich")
	own.job = Job{Auto, 4}
	own.samples[reduceCase] = map[int]workload.Result{1: {Min: 1900, Median: 2000, P99: 2020}, 2: {Min: 1990, Median: 2000, P99: 2200}}
	peer.samples[reduceCase] = map[int]workload.Result{1: {Min: 2970, Median: 3000, P99: 3060}}
	r := &Results{config: fourHosts, jobs: [][]*contender{{own, peer}}}
	r.config.Cases = own.cases

	report := markdown(t, r)
	assert.Contains(t, report, "- network: 4 hosts, assuming 8 Gbit/s, 7µs one way\n")
	assert.Contains(t, report, `
| allreduce:1M | *lower bound* | 1.58 ms | - | 0.79 | - |
| allreduce:1M | Ringo | 2.00 ms | -5.0% to +10.0% | - | 79.0% |
| allreduce:1M | mpich x | 3.00 ms | -1.0% to +2.0% | 1.50 | 52.7% |
`)

	var image strings.Builder
	require.NoError(t, r.Plot(&image, "svg"))
	assert.Contains(t, image.String(), "lower bound: 1.58 ms")
	assert.Contains(t, image.String(), "mpich x: 3.00 ms")
}

func TestEveryLauncherGetsTheHosts(t *testing.T) {
	s := Suite{Peers: Peers(), Cases: []workload.Case{reduceCase}, Hosts: []string{"a", "b"}, SSH: []string{"/bin/ssh", "-p", "22"}}
	s.installed = map[string][]installation{"openmpi": {{name: "openmpi"}}, "mpich": {{name: "mpich"}}}

	libraries := map[string]bool{}
	for _, c := range s.Commands(Job{Auto, 4}) {
		libraries[c.library] = true
		assert.Contains(t, c.args, "a:2,b:2", c)
		assert.Regexp(t, "/bin/ssh.*-p 22", strings.Join(append(c.args, c.env...), " "), c)
	}
	assert.Equal(t, map[string]bool{ringo: true, "openmpi": true, "mpich": true}, libraries)
}
