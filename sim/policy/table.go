package policy

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Definition is a policy in the table.
type Definition struct {
	Name        string
	Description string // in one sentence
	Source      string // the paper or the program that it follows
	Options     []Option
	// New makes the scheduler of one simulation.
	New func(s *Setup) sim.Scheduler
	// Program is what simulates the policy in place of Make, as package remote says.
	Program string
}

var kube = Definition{Name: "kube", Description: "the real kube-scheduler with its own plug-ins, in simulated time", Program: "ringsim-kube",
	Source:  "Kubernetes 1.37.1, which ringsim does not link: make ringsim-kube builds the program that does",
	Options: []Option{{"ringsched", "no", "yes adds the plug-in that follows placement hints in one pass"}}}

// Option is something about a policy that can be chosen.
type Option struct{ Name, Default, Description string }

// Definitions lists the policies. The command line, its help, the documentation and the tests are made from it.
func Definitions() []Definition {
	return []Definition{fifo, backfill, smallest, srtf, srsf, las, tiresias, tiresiasTime, gittins, optimus, themis, gavel, pollux, synergy, drs, runai, specon, auto(), extender, kube}
}

// Names are those of the table.
func Names() (names []string) {
	for _, r := range Definitions() {
		names = append(names, r.Name)
	}
	return names
}

// Setup is what a policy is made with.
type Setup struct {
	Cluster *sim.Cluster
	Costs   sim.CostModel
	Seed    uint64
	// Emulate is the published program whose conventions are kept, rounding and known slips included, to reproduce its results: "blox",
	// "pollux", "synergy" or "tiresias"; "": none.
	Emulate string
	// Customize changes the pieces that the user has chosen; nil: none.
	Customize func(p *Policy) error

	def    *Definition
	values map[string]string
	err    error
}

// Find finds the row that spec names, as in "tiresias,limits=325/720", and the values of its options. Errors list what there is.
func Find(spec string) (*Definition, map[string]string, error) {
	name, rest, _ := strings.Cut(spec, ",")
	table := Definitions()
	i := slices.IndexFunc(table, func(r Definition) bool { return r.Name == name })
	if i < 0 {
		return nil, nil, fmt.Errorf("no policy is called %q; there are %s", name, strings.Join(Names(), ", "))
	}
	def, values := &table[i], map[string]string{}
	for _, o := range def.Options {
		values[o.Name] = o.Default
	}
	for word := range strings.SplitSeq(rest, ",") {
		if word == "" {
			continue
		}
		key, value, ok := strings.Cut(word, "=")
		if _, known := values[key]; !known || !ok {
			return nil, nil, fmt.Errorf("policy %s has no option %q; %s", name, word, def.options())
		}
		values[key] = value
	}
	return def, values, nil
}

// New makes the policy that spec names, see [Find].
func New(spec string, s *Setup) (sim.Scheduler, error) {
	if s.def, s.values, s.err = Find(spec); s.err != nil {
		return nil, s.err
	}
	if s.def.New == nil {
		return nil, fmt.Errorf("policy %s is not simulated here, but by the program %s", s.def.Name, s.def.Program)
	}
	scheduler := s.def.New(s)
	if p, ok := scheduler.(interface{ base() *Policy }); ok {
		p.base().setDefaults()
		if s.Customize != nil {
			s.err = errors.Join(s.err, s.Customize(p.base()))
		}
	}
	return scheduler, s.err
}

// options says what can be chosen.
func (r *Definition) options() string {
	if len(r.Options) == 0 {
		return "it has none"
	}
	var list []string
	for _, o := range r.Options {
		list = append(list, o.Name+"="+o.Default)
	}
	return "it has " + strings.Join(list, ", ")
}

// Text is the value of an option. The other functions read it, and remember the first error for New.
func (s *Setup) Text(name string) string { return s.values[name] }

func (s *Setup) invalid(name, want string) {
	s.err = errors.Join(s.err, fmt.Errorf("%s=%s of policy %s: give %s", name, s.values[name], s.def.Name, want))
}

// Number reads a number from 0.
func (s *Setup) Number(name string) float64 {
	x, err := strconv.ParseFloat(s.values[name], 64)
	if err != nil || !(x >= 0 && x < 1e15) {
		s.invalid(name, "a number from 0")
	}
	return x
}

// Duration reads a time longer than nothing.
func (s *Setup) Duration(name string) sim.Time {
	d, err := time.ParseDuration(s.values[name])
	if err != nil || d <= 0 {
		s.invalid(name, "a duration, such as 30s or 20m")
		return time.Second
	}
	return d
}

// Seconds reads numbers of seconds, separated by slashes.
func (s *Setup) Seconds(name string) (list []time.Duration) {
	for word := range strings.SplitSeq(s.values[name], "/") {
		x, err := strconv.ParseFloat(word, 64)
		if err != nil || !(x > 0 && x < 1e9) {
			s.invalid(name, "numbers of seconds, as in 3250/7200")
			return nil
		}
		list = append(list, time.Duration(x*float64(time.Second)))
	}
	return list
}

// Components names the pieces of a scheduler that New has made; nil: it has none.
func Components(s sim.Scheduler) []string {
	composed, ok := s.(interface{ base() *Policy })
	if !ok {
		return nil
	}
	p := composed.base()
	return []string{"admission: " + p.Admission.Name, "order: " + p.Order.Name, "placement: " + p.Placement.Name, "launch: " + p.Launch.Name,
		"preemption: " + p.Preemption.Name, "termination: " + p.Termination.Name, "wake-up: " + p.Trigger.Name}
}

// base is p, also where p is within another scheduler.
func (p *Policy) base() *Policy { return p }

// setDefaults puts the usual pieces where a row names none.
func (p *Policy) setDefaults() {
	if p.Admission.Admits == nil {
		p.Admission = AdmitAll
	}
	if p.Order.Sort == nil {
		p.Order = FIFO
	}
	if p.Placement.Find == nil {
		p.Placement = BestFit
	}
	if p.Launch.Name == "" {
		p.Launch.Name = "who fits"
		if p.Launch.Strict {
			p.Launch.Name = "in order"
		}
	}
	if p.Preemption.Run == nil {
		p.Preemption = NoPreemption
	}
	if p.Termination.Fraction == nil {
		p.Termination = Epochs
	}
	if p.Trigger.Due == nil {
		p.Trigger = OnChange
	}
}
