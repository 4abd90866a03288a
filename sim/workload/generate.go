package workload

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Spec describes a synthetic workload. Zero fields take their defaults.
type Spec struct {
	Arrivals string  // arrival process: poisson (default), uniform, binomial, bursty or diurnal
	Mix      string  // job size and duration distribution: philly (default), multi, modern, gangs or blox
	Load     float64 // offered load as a fraction of capacity (blox: jobs per hour); default 0.8
	Jobs     int     // number of jobs; default 5000
	Users    int     // number of users; default 10
	Models   string  // mixed (default), none, or a model such as resnet50 or llama-7b
	Elastic  float64 // fraction of multi-GPU jobs that can scale from 1/4 to 4 times their size
	Seed     uint64
}

// ParseSpec parses a job mix or arrival process followed by options, such as
// "philly,load=0.8,jobs=2000" or "bursty,mix=multi".
func ParseSpec(text string) (Spec, error) {
	var spec Spec
	kind, options, _ := strings.Cut(text, ",")
	switch {
	case isMix(kind):
		spec.Mix = kind
	case arrivals[kind] != nil:
		spec.Arrivals = kind
	default:
		return spec, fmt.Errorf("workload: unknown kind %q; want a job mix (philly, multi, modern, gangs, blox) "+
			"or an arrival process (poisson, uniform, binomial, bursty, diurnal)", kind)
	}

	for option := range strings.SplitSeq(options, ",") {
		if option == "" {
			continue
		}
		key, value, _ := strings.Cut(option, "=")
		if err := spec.setOption(key, value); err != nil {
			return spec, err
		}
	}
	return spec, nil
}

// setOption applies one option of ParseSpec. It leaves range checks to validate, except that it
// rejects a zero that setDefaults would silently replace.
func (s *Spec) setOption(key, value string) error {
	number, err := strconv.ParseFloat(value, 64)
	isNumeric := err == nil
	isNonzero := isNumeric && number != 0

	valid := true
	switch key {
	case "arrivals":
		s.Arrivals = value
	case "mix":
		s.Mix = value
	case "model":
		s.Models = value
	case "load":
		s.Load = number
		valid = isNonzero
	case "jobs":
		s.Jobs = int(number)
		valid = isNonzero
	case "users":
		s.Users = int(number)
		valid = isNonzero
	case "elastic":
		s.Elastic = number
		valid = isNumeric
	default:
		return fmt.Errorf("workload: unknown option %q; available: load, jobs, users, elastic, model, mix, arrivals", key)
	}

	if !valid {
		return fmt.Errorf("workload: invalid option %s=%s: want a positive number", key, value)
	}
	return nil
}

func (s *Spec) setDefaults() {
	s.Arrivals = cmp.Or(s.Arrivals, "poisson")
	s.Mix = cmp.Or(s.Mix, "philly")
	s.Models = cmp.Or(s.Models, "mixed")
	s.Load = cmp.Or(s.Load, 0.8)
	s.Jobs = cmp.Or(s.Jobs, 5000)
	s.Users = cmp.Or(s.Users, 10)
}

// Unstated returns the defaults that [Generate] uses for s, such as "load=0.8", and the options of s
// that it ignores.
func (s *Spec) Unstated() (defaults, ignored []string) {
	complete := *s
	complete.setDefaults()
	stated := s.options()
	zero := new(Spec).options()

	for i, option := range complete.options() {
		name, _, _ := strings.Cut(option, "=")
		applies := s.Mix != "blox" || name == "mix" || name == "load" || name == "jobs"
		isStated := stated[i] != zero[i]
		switch {
		case applies && !isStated:
			defaults = append(defaults, option)
		case !applies && isStated:
			ignored = append(ignored, option)
		}
	}
	return defaults, ignored
}

// options returns all fields but the seed in the syntax of ParseSpec.
func (s *Spec) options() []string {
	return []string{
		"mix=" + s.Mix,
		"arrivals=" + s.Arrivals,
		fmt.Sprint("load=", s.Load),
		fmt.Sprint("jobs=", s.Jobs),
		fmt.Sprint("users=", s.Users),
		fmt.Sprint("elastic=", s.Elastic),
		"model=" + s.Models,
	}
}

// validate checks all fields but Models, which selectModels checks.
func (s *Spec) validate() error {
	if !isMix(s.Mix) {
		return fmt.Errorf("workload: unknown job mix %q; available: blox, gangs, modern, multi, philly", s.Mix)
	}
	if arrivals[s.Arrivals] == nil {
		return fmt.Errorf("workload: unknown arrival process %q; available: binomial, bursty, diurnal, poisson, uniform",
			s.Arrivals)
	}

	validLoad := s.Load > 0 && s.Load <= 100
	validJobs := s.Jobs >= 1 && s.Jobs <= 1e7
	validUsers := s.Users >= 1
	validElastic := s.Elastic >= 0 && s.Elastic <= 1
	if !validLoad || !validJobs || !validUsers || !validElastic {
		return fmt.Errorf("workload: got load=%g, jobs=%d, users=%d, elastic=%g; "+
			"want load in (0, 100], jobs in [1, 1e7], users >= 1 and elastic in [0, 1]",
			s.Load, s.Jobs, s.Users, s.Elastic)
	}
	return nil
}

// Generate returns a synthetic workload for a cluster with the given number of GPUs. Job sizes are
// capped at that number. The blox mix uses only spec.Load and spec.Jobs, and so ignores the seed.
func Generate(spec Spec, gpus int) (*Trace, error) {
	spec.setDefaults()
	if err := spec.validate(); err != nil {
		return nil, err
	}
	if spec.Mix == "blox" {
		return blox(spec), nil
	}
	candidates, err := selectModels(spec.Models, spec.Mix)
	if err != nil {
		return nil, err
	}

	// Draw all jobs first, because the arrival rate depends on their total work. The published
	// figures depend on the number and order of the draws from r.
	r := rand.New(rand.NewPCG(spec.Seed, jobStream))
	t := &Trace{Format: "synthetic"}
	gpuSeconds := 0.0
	for id := range spec.Jobs {
		j := &sim.Job{ID: id}
		j.User = fmt.Sprintf("user%d", r.IntN(spec.Users))
		j.GPUs, j.Duration = drawSize(mixes[spec.Mix], r)
		j.GPUs = min(j.GPUs, gpus)
		assignModel(j, candidates, r)

		elastic := r.Float64() < spec.Elastic
		if elastic && j.GPUs > 1 {
			j.Min = max(1, j.GPUs/4)
			j.Max = min(4*j.GPUs, gpus)
		}

		gpuSeconds += j.Duration.Seconds() * float64(j.GPUs)
		t.Jobs = append(t.Jobs, Arrival{Job: j})
	}

	// Space the arrivals so that the jobs keep spec.Load of the GPUs busy on average.
	gpuSecondsPerJob := gpuSeconds / float64(spec.Jobs)
	meanGap := gpuSecondsPerJob / (spec.Load * float64(gpus))
	relativeGap := arrivals[spec.Arrivals]
	now := 0.0 // seconds
	for i := range t.Jobs {
		now += meanGap * relativeGap(r, now)
		t.Jobs[i].At = sim.Time(now) * time.Second
		t.Jobs[i].Submit = t.Jobs[i].At
	}
	return t, nil
}

// drawSize returns the GPU count and the duration of a random job of the mix.
func drawSize(mix []sizeClass, r *rand.Rand) (gpus int, duration sim.Time) {
	remaining := r.Float64()
	for _, class := range mix {
		remaining -= class.fraction
		if remaining < 0 {
			return class.gpus, class.duration(r.Float64())
		}
	}
	// Rounding can leave the sum of the fractions just below 1.
	return mix[len(mix)-1].gpus, time.Second
}

// sizeClass describes the jobs with a given GPU count: their fraction of all jobs and their
// duration at each of the quantiles.
type sizeClass struct {
	gpus     int
	fraction float64
	seconds  [10]float64
}

var quantiles = [10]float64{0, 0.05, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 1}

// duration returns the q-quantile of the job duration, interpolated geometrically and truncated to
// seconds.
func (s *sizeClass) duration(q float64) sim.Time {
	above, _ := slices.BinarySearch(quantiles[:], q)
	above = max(above, 1) // q may be 0
	below := above - 1

	share := (q - quantiles[below]) / (quantiles[above] - quantiles[below])
	growth := s.seconds[above] / s.seconds[below]
	seconds := s.seconds[below] * math.Pow(growth, share)
	return sim.Time(seconds) * time.Second
}

// isMix reports whether name is a valid [Spec.Mix]. The blox mix has a generator of its own.
func isMix(name string) bool {
	return name == "blox" || mixes[name] != nil
}

// mixes holds the job distributions. "philly" is derived from the 82,247 jobs of Microsoft's Philly
// trace (M. Jeon et al., "Analysis of Large-Scale Multi-Tenant GPU Clusters for DNN Training
// Workloads", 2019), with durations capped at 12 days. "multi" is derived from the trace's virtual
// cluster with the most multi-GPU jobs. "modern" is not fitted to a trace: most of its jobs are small
// and short, while those of 64 to 512 GPUs take most of the GPU time. "gangs" is not fitted either: its
// jobs fill 1 to 8 nodes of 8 GPUs.
var mixes = map[string][]sizeClass{
	"philly": {
		{1, 0.932, [10]float64{30, 52, 62, 122, 1117, 2716, 8512, 19137, 135404, 600000}},
		{2, 0.022, [10]float64{5, 9, 11, 16, 21, 76, 73625, 197392, 526030, 1000000}},
		{4, 0.023, [10]float64{30, 75, 138, 772, 17431, 89422, 184519, 274339, 908661, 1036800}},
		{8, 0.020, [10]float64{60, 125, 216, 1871, 23683, 173288, 352409, 525631, 1036800, 1036800}},
		{16, 0.003, [10]float64{20, 36, 51, 380, 52548, 167367, 341346, 511238, 1036800, 1036800}},
	},
	"modern": {
		{1, 0.35, shortRuns},
		{2, 0.10, shortRuns},
		{4, 0.12, shortRuns},
		{8, 0.20, mediumRuns},
		{16, 0.09, mediumRuns},
		{32, 0.06, mediumRuns},
		{64, 0.04, longRuns},
		{128, 0.025, longRuns},
		{256, 0.01, longRuns},
		{512, 0.005, longRuns},
	},
	"gangs": {
		{8, 2.0 / 9, gangRuns},
		{16, 2.0 / 9, gangRuns},
		{24, 1.0 / 9, gangRuns},
		{32, 2.0 / 9, gangRuns},
		{48, 1.0 / 9, gangRuns},
		{64, 1.0 / 9, gangRuns},
	},
	"multi": {
		{1, 0.38, [10]float64{60, 300, 790, 5000, 26878, 70000, 113675, 200000, 500000, 1036800}},
		{2, 0.08, [10]float64{1000, 10000, 19778, 25000, 30979, 60000, 100156, 150000, 300000, 600000}},
		{4, 0.19, [10]float64{300, 2000, 4691, 12000, 29060, 80000, 144129, 250000, 600000, 1036800}},
		{8, 0.29, [10]float64{2000, 8000, 16745, 60000, 150076, 300000, 481042, 600000, 1000000, 1036800}},
		{16, 0.06, [10]float64{60, 90, 126, 10000, 66048, 150000, 254372, 400000, 900000, 1036800}},
	},
}

// Duration quantiles of the modern mix.
var (
	shortRuns  = [10]float64{20, 40, 60, 200, 900, 3600, 14400, 36000, 130000, 345600}
	mediumRuns = [10]float64{30, 60, 120, 600, 3000, 12000, 40000, 80000, 172800, 345600}
	longRuns   = [10]float64{60, 120, 300, 1500, 7200, 25000, 60000, 100000, 200000, 345600}
)

// gangRuns holds the quantiles of a log-normal distribution with a median of 2 hours and σ = 1, cut off at 3σ.
var gangRuns = [10]float64{358, 1390, 1999, 3668, 7200, 14134, 25936, 37298, 73733, 144616}

// arrivals holds the arrival processes. Each takes the current time in seconds and returns an
// interarrival time as a multiple of the mean.
var arrivals = map[string]func(r *rand.Rand, now float64) float64{
	"uniform":  func(*rand.Rand, float64) float64 { return 1 },
	"poisson":  func(r *rand.Rand, _ float64) float64 { return r.ExpFloat64() },
	"binomial": binomialGap,
	"bursty":   burstyGap,
	"diurnal":  diurnalGap,
}

// binomialGap models ten trials per mean interarrival time, each of which yields no job with
// probability 0.9. The number of trials until the next job has a geometric distribution, which is
// sampled by inverting it.
func binomialGap(r *rand.Rand, _ float64) float64 {
	trials := math.Ceil(math.Log(1-r.Float64()) / math.Log(0.9))
	return trials / 10
}

// burstyGap lets 90% of jobs arrive in bursts. Its mean is 0.9 × 0.05 + 0.1 × 9.55 = 1.
func burstyGap(r *rand.Rand, _ float64) float64 {
	inBurst := r.Float64() < 0.9
	if inBurst {
		return 0.05 * r.ExpFloat64()
	}
	return 9.55 * r.ExpFloat64()
}

// diurnalGap varies the arrival rate from 0.5 times the mean at midnight to 1.5 times at noon.
func diurnalGap(r *rand.Rand, now float64) float64 {
	const secondsPerDay = 86400
	rate := 1 - 0.5*math.Cos(2*math.Pi*now/secondsPerDay)
	return r.ExpFloat64() / rate
}
