package policy

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Definition describes a built-in policy.
type Definition struct {
	Name        string
	Description string // one-line summary
	Source      string // paper or system that the policy is based on
	Options     []Option
	// New builds a scheduler for one simulation. It is nil if Program is set.
	New func(s *Setup) sim.Scheduler
	// Program names the executable that simulates the policy; see package remote.
	Program string
}

var kube = Definition{
	Name:        "kube",
	Description: "runs the unmodified kube-scheduler in simulated time",
	Program:     "ringsim-kube",
	Source:      "Kubernetes 1.37.1; needs the program ringsim-kube",
	Options: []Option{
		{"pack", "yes", "bin-pack GPUs with the stock MostAllocated strategy; no keeps the default scoring"},
		{"pods", "gpu", "one pod per gpu, or per node; pods share no memory"},
	},
}

// Option describes a policy parameter.
type Option struct{ Name, Default, Description string }

// optionsHelp lists the policy's options for an error message.
func (def *Definition) optionsHelp() string {
	if len(def.Options) == 0 {
		return "it takes no options"
	}

	var list []string
	for _, o := range def.Options {
		list = append(list, o.Name+"="+o.Default)
	}
	return "available: " + strings.Join(list, ", ")
}

// Definitions returns the built-in policies.
func Definitions() []Definition {
	return []Definition{
		fifo, backfill, smallest, srtf, srsf, las,
		tiresias, tiresiasTime, gittins,
		optimus, themis, gavel, pollux, synergy, drs, runai, specon, slurm, auto(),
		extender, kube,
	}
}

// Names returns the names of the built-in policies.
func Names() []string {
	var names []string
	for _, def := range Definitions() {
		names = append(names, def.Name)
	}
	return names
}

// Setup holds the inputs for building a policy. Its methods read the policy's options and record
// invalid values, which [New] returns as errors.
type Setup struct {
	Cluster *sim.Cluster
	Costs   sim.CostModel
	Seed    uint64
	// Emulate optionally names a published simulator whose behavior to reproduce, including its
	// rounding and known bugs: "blox", "pollux", "synergy" or "tiresias".
	Emulate string
	// Customize, if non-nil, can replace components after the defaults have been filled in.
	Customize func(p *Policy) error

	def    *Definition       // the policy being built
	values map[string]string // its options by name, including defaults
	err    error             // all invalid options so far
}

// Find parses a policy specification such as "tiresias,limits=325/720". It returns the policy's
// definition and its option values, including defaults.
func Find(spec string) (*Definition, map[string]string, error) {
	name, options, _ := strings.Cut(spec, ",")
	definitions := Definitions()
	i := slices.IndexFunc(definitions, func(def Definition) bool { return def.Name == name })
	if i < 0 {
		return nil, nil, fmt.Errorf("unknown policy %q; available: %s", name, strings.Join(Names(), ", "))
	}
	def := &definitions[i]

	values := map[string]string{}
	for _, o := range def.Options {
		values[o.Name] = o.Default
	}

	given := map[string]bool{}
	for option := range strings.SplitSeq(options, ",") {
		if option == "" {
			continue
		}
		key, value, hasValue := strings.Cut(option, "=")
		_, known := values[key]
		if !known || !hasValue {
			return nil, nil, fmt.Errorf("policy %s has no option %q; %s", name, option, def.optionsHelp())
		}
		if given[key] {
			return nil, nil, fmt.Errorf("policy %s: option %s is given twice; remove one", name, key)
		}
		given[key] = true
		values[key] = value
	}
	return def, values, nil
}

// composed is a scheduler that is a [Policy] or embeds one.
type composed interface{ base() *Policy }

// New builds the scheduler described by spec; see [Find] for the syntax.
func New(spec string, s *Setup) (sim.Scheduler, error) {
	s.def, s.values, s.err = Find(spec)
	if s.err != nil {
		return nil, s.err
	}
	if s.def.New == nil {
		return nil, fmt.Errorf("policy %s cannot run in process; it requires the %s executable", s.def.Name, s.def.Program)
	}

	scheduler := s.def.New(s) // records invalid options in s.err
	c, ok := scheduler.(composed)
	if !ok {
		return scheduler, s.err
	}

	p := c.base()
	p.setDefaults()
	if s.Customize != nil {
		err := s.Customize(p)
		s.err = errors.Join(s.err, err)
	}
	return scheduler, s.err
}

// Text returns an option's unparsed value.
func (s *Setup) Text(name string) string { return s.values[name] }

// invalid records that an option's value is not what the policy wants.
func (s *Setup) invalid(name, want string) {
	err := fmt.Errorf("policy %s: invalid option %s=%s: want %s", s.def.Name, name, s.values[name], want)
	s.err = errors.Join(s.err, err)
}

// Exclusive upper bounds of option values.
const (
	maxNumber  = 1e15
	maxSeconds = 1e9
)

// Number parses an option as a non-negative number.
func (s *Setup) Number(name string) float64 {
	x, err := strconv.ParseFloat(s.values[name], 64)
	inRange := x >= 0 && x < maxNumber // false for NaN
	if err != nil || !inRange {
		s.invalid(name, "a non-negative number below 1e15")
	}
	return x
}

// Bool parses an option that is yes or no.
func (s *Setup) Bool(name string) bool {
	text := s.values[name]
	if text != "yes" && text != "no" {
		s.invalid(name, "yes or no")
	}
	return text == "yes"
}

// Duration parses an option as a positive duration.
func (s *Setup) Duration(name string) sim.Time {
	d, err := time.ParseDuration(s.values[name])
	if err != nil || d <= 0 {
		s.invalid(name, "a positive duration, such as 30s or 20m")
		return time.Second // harmless while the rest of the policy is built
	}
	return d
}

// MinRound is the shortest interval between periodic scheduling passes. A simulation runs every pass, so it
// would practically never end with a much shorter one.
const MinRound = 100 * time.Millisecond

// round parses an option as the interval between periodic passes.
func (s *Setup) round(name string) sim.Time {
	d := s.Duration(name)
	if d < MinRound {
		s.invalid(name, "at least "+MinRound.String())
	}
	return d
}

// optionalDuration is like Duration but also accepts 0.
func (s *Setup) optionalDuration(name string) sim.Time {
	d, err := time.ParseDuration(s.values[name])
	if err == nil && d == 0 {
		return 0
	}
	return s.Duration(name)
}

// userWeights parses an option such as "alice:3/bob:1".
func (s *Setup) userWeights(name string) map[string]float64 {
	weights := map[string]float64{}
	for entry := range strings.SplitSeq(s.values[name], "/") {
		if entry == "" {
			continue
		}
		user, text, _ := strings.Cut(entry, ":")
		weight, err := strconv.ParseFloat(text, 64)
		inRange := weight > 0 && weight < maxNumber
		if err != nil || !inRange {
			s.invalid(name, "positive weights by user, such as alice:3/bob:1")
		}
		if _, repeated := weights[user]; repeated {
			s.invalid(name, "one weight for "+user)
		}
		weights[user] = weight
	}
	return weights
}

// NamedUsers returns the users to whom the options in spec give a weight, in alphabetical order. It leaves
// invalid options to [New].
func NamedUsers(spec string) []string {
	def, values, err := Find(spec)
	if err != nil {
		return nil
	}

	s := &Setup{def: def, values: values}
	weights := s.userWeights("weights")
	maps.Copy(weights, s.userWeights("shares"))
	return slices.Sorted(maps.Keys(weights))
}

// Seconds parses an option as a slash-separated list of positive durations in seconds.
func (s *Setup) Seconds(name string) []time.Duration {
	var list []time.Duration
	for entry := range strings.SplitSeq(s.values[name], "/") {
		seconds, err := strconv.ParseFloat(entry, 64)
		inRange := seconds > 0 && seconds < maxSeconds
		if err != nil || !inRange {
			s.invalid(name, "a list of seconds, such as 3250/7200")
			return nil
		}
		list = append(list, time.Duration(seconds*float64(time.Second)))
	}
	return list
}

// Components returns a "kind: name" string for each component of s, or nil if s is not based on a
// single [Policy].
func Components(s sim.Scheduler) []string {
	c, ok := s.(composed)
	if !ok {
		return nil
	}

	p := c.base()
	return []string{
		"admission: " + p.Admission.Name,
		"order: " + p.Order.Name,
		"placement: " + p.Placement.Name,
		"launch: " + p.Launch.Name,
		"preemption: " + p.Preemption.Name,
		"termination: " + p.Termination.Name,
		"trigger: " + p.Trigger.Name,
	}
}
