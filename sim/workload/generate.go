package workload

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"gonum.org/v1/gonum/mathext/prng"

	"github.com/ringo-ccl/ringo/sim"
)

// Spec is how jobs are made up. The zero value of a field has the default that Generate names.
type Spec struct {
	Arrivals string  // uniform, binomial, poisson (default), bursty or diurnal
	Mix      string  // of sizes and lengths: philly (default), multi or blox
	Load     float64 // GPU time that the jobs want by GPU time that there is; 0.8
	Jobs     int     // how many; 5000: with fewer, the longest ones decide
	Users    int     // among whom they are dealt; 10
	Models   string  // what they train: mixed (default), none, or one of the names in models
	Elastic  float64 // part of the jobs on several GPUs that can do with a quarter or four times as many; 0
	Seed     uint64
}

// sizeClass is jobs with that many GPUs: their part of all, and how many seconds the shortest, 5, 10, 25, 50, 75, 90, 95, 99 % and all of them run
// at most.
type sizeClass struct {
	gpus     int
	fraction float64
	seconds  [10]float64
}

var quantiles = [10]float64{0, 0.05, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 1}

// mixes are sizes and lengths. philly is what the 82,247 jobs of Microsoft's Philly trace have (M. Jeon and others, "Analysis of Large-Scale
// Multi-Tenant GPU Clusters for DNN Training Workloads", 2019), cut at 12 days; multi is the virtual cluster in it with most jobs on several GPUs.
var mixes = map[string][]sizeClass{
	"philly": {
		{1, 0.932, [10]float64{30, 52, 62, 122, 1117, 2716, 8512, 19137, 135404, 600000}},
		{2, 0.022, [10]float64{5, 9, 11, 16, 21, 76, 73625, 197392, 526030, 1000000}},
		{4, 0.023, [10]float64{30, 75, 138, 772, 17431, 89422, 184519, 274339, 908661, 1036800}},
		{8, 0.020, [10]float64{60, 125, 216, 1871, 23683, 173288, 352409, 525631, 1036800, 1036800}},
		{16, 0.003, [10]float64{20, 36, 51, 380, 52548, 167367, 341346, 511238, 1036800, 1036800}},
	},
	"multi": {
		{1, 0.38, [10]float64{60, 300, 790, 5000, 26878, 70000, 113675, 200000, 500000, 1036800}},
		{2, 0.08, [10]float64{1000, 10000, 19778, 25000, 30979, 60000, 100156, 150000, 300000, 600000}},
		{4, 0.19, [10]float64{300, 2000, 4691, 12000, 29060, 80000, 144129, 250000, 600000, 1036800}},
		{8, 0.29, [10]float64{2000, 8000, 16745, 60000, 150076, 300000, 481042, 600000, 1000000, 1036800}},
		{16, 0.06, [10]float64{60, 90, 126, 10000, 66048, 150000, 254372, 400000, 900000, 1036800}},
	},
}

// model is what a job trains: bytes of gradients in float32, how long a V100 computes for a step, and how much of an AllReduce can run beside.
type model struct {
	name    string
	bytes   float64
	step    time.Duration
	overlap float64
}

// models are common ones; times of a step are about right, and count only beside the AllReduce.
var models = []model{
	{"resnet50", 102e6, 180 * time.Millisecond, 0.5},
	{"vgg16", 553e6, 270 * time.Millisecond, 0.5},
	{"bert-base", 438e6, 300 * time.Millisecond, 0.5},
	{"inception3", 95e6, 230 * time.Millisecond, 0.5},
	{"lstm", 260e6, 150 * time.Millisecond, 0.3},
}

// Generate makes up jobs for a cluster of that many GPUs. Jobs want at most all of them.
func Generate(m Spec, gpus int) (*Trace, error) {
	m.Arrivals, m.Mix, m.Models = cmp.Or(m.Arrivals, "poisson"), cmp.Or(m.Mix, "philly"), cmp.Or(m.Models, "mixed")
	m.Load, m.Jobs, m.Users = cmp.Or(m.Load, 0.8), cmp.Or(m.Jobs, 5000), cmp.Or(m.Users, 10)
	mix, gap := mixes[m.Mix], arrivals[m.Arrivals]
	switch {
	case mix == nil && m.Mix != "blox":
		return nil, fmt.Errorf("no mix of jobs is called %q; there are blox, multi and philly", m.Mix)
	case gap == nil:
		return nil, fmt.Errorf("no arrivals are called %q; there are binomial, bursty, diurnal, poisson and uniform", m.Arrivals)
	case !(m.Load > 0 && m.Load <= 100) || m.Jobs < 1 || m.Jobs > 1e7 || m.Users < 1 || !(m.Elastic >= 0 && m.Elastic <= 1):
		return nil, fmt.Errorf("load=%g, jobs=%d, users=%d, elastic=%g: give a load up to 100, one job and user at least, and a part from 0 to 1", m.Load, m.Jobs, m.Users, m.Elastic)
	case m.Mix == "blox":
		return blox(m), nil
	}
	candidates, err := selectModels(m.Models)
	if err != nil {
		return nil, err
	}
	r := rand.New(rand.NewPCG(m.Seed, 1))
	t := &Trace{Format: "made"}
	work := 0.0 // GPU seconds
	for i := range m.Jobs {
		j := &sim.Job{ID: i, User: fmt.Sprintf("user%d", r.IntN(m.Users)), Duration: time.Second}
		pick := r.Float64()
		for _, s := range mix {
			j.GPUs = min(s.gpus, gpus)
			if pick -= s.fraction; pick < 0 {
				j.Duration = s.duration(r.Float64())
				break
			}
		}
		assignModel(j, candidates, r)
		if elastic := r.Float64() < m.Elastic; elastic && j.GPUs > 1 {
			j.Min, j.Max = max(1, j.GPUs/4), min(4*j.GPUs, gpus)
		}
		work += j.Duration.Seconds() * float64(j.GPUs)
		t.Jobs = append(t.Jobs, Arrival{Job: j})
	}
	mean, at := work/float64(m.Jobs)/(m.Load*float64(gpus)), 0.0
	for i := range t.Jobs {
		at += mean * gap(r, at)
		t.Jobs[i].At = sim.Time(at) * time.Second
		t.Jobs[i].Submit = t.Jobs[i].At
	}
	return t, nil
}

// selectModels are the models of that name: mixed is all, and none is none.
func selectModels(name string) ([]model, error) {
	candidates := slices.DeleteFunc(slices.Clone(models), func(m model) bool { return name != "mixed" && m.name != name })
	if len(candidates) == 0 && name != "none" {
		return nil, fmt.Errorf("no model is called %q; there are mixed, none, %s", name, modelNames(models))
	}
	return candidates, nil
}

// assignModel has a job train one of those models, by lot.
func assignModel(j *sim.Job, candidates []model, r *rand.Rand) {
	if len(candidates) > 0 {
		m := candidates[r.IntN(len(candidates))]
		j.Model, j.Bytes, j.Step, j.Overlap = m.name, m.bytes, m.step, m.overlap
	}
}

// AssignModels has jobs all-reduce as a model does if the trace does not say what they send: the one of that name, or with "mixed" one by lot.
func (t *Trace) AssignModels(name string, seed uint64) error {
	candidates, err := selectModels(name)
	r := rand.New(rand.NewPCG(seed, 2))
	for _, a := range t.Jobs {
		if a.Bytes == 0 {
			assignModel(a.Job, candidates, r)
		}
	}
	return err
}

// Communicates says that some job on several GPUs all-reduces something.
func (t *Trace) Communicates() bool {
	return slices.ContainsFunc(t.Jobs, func(a Arrival) bool { return a.GPUs > 1 && a.Bytes > 0 })
}

func modelNames(models []model) string {
	var list []string
	for _, m := range models {
		list = append(list, m.name)
	}
	return strings.Join(list, ", ")
}

// duration is how long a job runs that is longer than that part of those of its size, in whole seconds.
func (s *sizeClass) duration(q float64) sim.Time {
	i, _ := slices.BinarySearch(quantiles[:], q)
	i = max(i, 1)
	share := (q - quantiles[i-1]) / (quantiles[i] - quantiles[i-1])
	return sim.Time(s.seconds[i-1]*math.Pow(s.seconds[i]/s.seconds[i-1], share)) * time.Second
}

// arrivals are times between two jobs, by their mean, at that many seconds.
var arrivals = map[string]func(r *rand.Rand, at float64) float64{
	"uniform":  func(*rand.Rand, float64) float64 { return 1 },
	"poisson":  func(r *rand.Rand, _ float64) float64 { return r.ExpFloat64() },
	"binomial": func(r *rand.Rand, _ float64) float64 { return math.Ceil(math.Log(1-r.Float64())/math.Log(0.9)) / 10 }, // a job or none in each tenth
	"bursty": func(r *rand.Rand, _ float64) float64 { // nine of ten follow the last at once
		if r.Float64() < 0.9 {
			return 0.05 * r.ExpFloat64()
		}
		return 9.55 * r.ExpFloat64()
	},
	"diurnal": func(r *rand.Rand, at float64) float64 { // at noon three times as many as at midnight
		return r.ExpFloat64() / (1 - 0.5*math.Cos(2*math.Pi*at/86400))
	},
}

// ParseSpec reads a description such as "philly,load=0.8,jobs=2000" or "bursty,mix=multi".
func ParseSpec(text string) (m Spec, err error) {
	kind, rest, _ := strings.Cut(text, ",")
	switch {
	case kind == "blox" || mixes[kind] != nil:
		m.Mix = kind
	case arrivals[kind] != nil:
		m.Arrivals = kind
	default:
		return m, fmt.Errorf("%q is neither a mix of jobs (philly, multi, blox) nor a kind of arrivals (poisson, uniform, binomial, bursty, diurnal)", kind)
	}
	for word := range strings.SplitSeq(rest, ",") {
		if word == "" {
			continue
		}
		key, value, _ := strings.Cut(word, "=")
		number, parseErr := strconv.ParseFloat(value, 64)
		switch key {
		case "arrivals":
			m.Arrivals, parseErr = value, nil
		case "mix":
			m.Mix, parseErr = value, nil
		case "model":
			m.Models, parseErr = value, nil
		case "load":
			m.Load = number
		case "jobs":
			m.Jobs = int(number)
		case "users":
			m.Users = int(number)
		case "elastic":
			m.Elastic = number
		default:
			return m, fmt.Errorf("there is no %q; give load, jobs, users, elastic, model, mix or arrivals", key)
		}
		if parseErr != nil || number == 0 && (key == "load" || key == "jobs" || key == "users") {
			return m, fmt.Errorf("%s=%s: give a number that is more than 0", key, value)
		}
	}
	return m, nil
}

// blox is the stream of jobs on which S. Agarwal and others show their results ("Blox: A Modular Toolkit for Deep Learning Schedulers", 2024):
// Load jobs an hour of 10 to 24 hours on one GPU, and every four hours four times as many of up to one hour. It draws what Python's random
// draws when its seed is 1.
func blox(m Spec) *Trace {
	source := prng.NewMT19937()
	source.SeedFromKeys([]uint32{1})
	uniform := func() float64 {
		a, b := source.Uint32()>>5, source.Uint32()>>6
		return (float64(a)*(1<<26) + float64(b)) / (1 << 53)
	}
	randInt := func(lo, hi int) int {
		n := hi - lo + 1
		for {
			if r := int(source.Uint32() >> bits.LeadingZeros32(uint32(n))); r < n {
				return lo + r
			}
		}
	}
	t := &Trace{Format: "made"}
	add := func(round, submit, seconds int) {
		t.Jobs = append(t.Jobs, Arrival{At: sim.Time(round) * time.Second, Job: &sim.Job{ID: len(t.Jobs), GPUs: 1,
			Submit: sim.Time(submit) * time.Second, Duration: sim.Time(seconds) * time.Second}})
	}
	at, seconds := 0, 0
	next := func() {
		at += int(math.Ceil(-math.Log(1-uniform()) / m.Load * 60 * 60))
		randInt(0, 8) // a model
		seconds = randInt(36000, 86400)
	}
	next()
	for round := 0; len(t.Jobs) < m.Jobs; round += 300 {
		for at <= round {
			add(round, at, seconds)
			next()
		}
		if round%14400 == 0 {
			for range int(4 * m.Load) {
				add(round, at, randInt(600, 3600))
			}
		}
	}
	t.Jobs = t.Jobs[:m.Jobs]
	return t
}
