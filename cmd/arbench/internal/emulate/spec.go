package emulate

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/bench"
)

// The limits of every rate, in Gbit/s.
const (
	MinGbit = 0.001
	MaxGbit = 10_000
)

const (
	// slowdown is the factor by which a slow connection stays below [Spec.Flow].
	slowdown = 4
	// maxLoss is about the most at which TCP still makes progress.
	maxLoss = 0.2
	// minBuffer holds one full packet.
	minBuffer = 9 << 10
)

// A Spec describes a network. With only the first three fields, it is ideal: a switch that never blocks or
// drops. The others are its conditions, each of which is off if it has the zero value.
type Spec struct {
	Hosts   int
	Gbit    float64       // Gbit/s of each host's link in each direction
	Latency time.Duration // from one host to another

	Flow   float64 // Gbit/s of each TCP connection in each direction; the excess is delayed, not dropped
	Slow   float64 // the probability that a direction of a connection gets only Flow / slowdown
	Loss   float64 // the probability that a full packet is lost; a shorter one is lost less often, in proportion
	Buffer int     // bytes that can wait at the switch for each host's link; the excess is dropped

	Sites    string        // a digit for each host
	Uplink   float64       // Gbit/s out of each site, and into it
	Distance time.Duration // added to Latency between sites

	TCP string // a congestion control; see [Spec.congestionControl]
}

// A condition converts a field of a Spec from and to its text. The text of the zero value is empty.
type condition struct {
	name   string
	want   string // describes the valid values
	parse  func(text string) (valid bool)
	format func() string
}

// conditions returns the conditions of s, in the order in which they are printed.
func (s *Spec) conditions() []condition {
	rate := fmt.Sprintf("Gbit/s from %g to %d", MinGbit, MaxGbit)
	isRate := func(x float64) bool { return x >= MinGbit && x <= MaxGbit }
	isProbability := func(limit float64) func(float64) bool {
		return func(x float64) bool { return x > 0 && x <= limit }
	}
	isBuffer := func(n int) bool { return n >= minBuffer }
	isDistance := func(d time.Duration) bool { return d > 0 && d <= MaxDelay }
	isTCP := func(name string) bool { return name == "cubic" || name == "bbr" || name == "reno" }

	return []condition{
		number("flow", rate, &s.Flow, isRate),
		number("slow", "a share of the connections above 0 and up to 1, as in 0.25", &s.Slow, isProbability(1)),
		number("loss", fmt.Sprintf("a probability above 0 and up to %g, as in 0.002", maxLoss), &s.Loss, isProbability(maxLoss)),
		field("buffer", "a size of at least "+bench.FormatSize(minBuffer), &s.Buffer, bench.ParseSize, bench.FormatSize, isBuffer),
		word("sites", "a digit for each host, with at least two different ones, as in 0011", &s.Sites, isSites),
		number("uplink", rate, &s.Uplink, isRate),
		field("distance", fmt.Sprint("a time above 0 and up to ", MaxDelay), &s.Distance, time.ParseDuration, formatTime, isDistance),
		word("tcp", "cubic, bbr or reno", &s.TCP, isTCP),
	}
}

func field[T comparable](name, want string, value *T, parse func(string) (T, error), format func(T) string, valid func(T) bool) condition {
	c := condition{name: name, want: want}
	c.parse = func(text string) bool {
		var err error
		*value, err = parse(text)
		return err == nil && valid(*value)
	}
	c.format = func() string {
		var off T
		if *value == off {
			return ""
		}
		return format(*value)
	}
	return c
}

func number(name, want string, value *float64, valid func(float64) bool) condition {
	parse := func(text string) (float64, error) { return strconv.ParseFloat(text, 64) }
	format := func(x float64) string { return fmt.Sprint(x) }
	return field(name, want, value, parse, format, valid)
}

func word(name, want string, value *string, valid func(string) bool) condition {
	parse := func(text string) (string, error) { return text, nil }
	format := func(text string) string { return text }
	return field(name, want, value, parse, format, valid)
}

// formatTime is like d.String, but its result can be typed on any keyboard.
func formatTime(d time.Duration) string { return strings.Replace(d.String(), "µ", "u", 1) }

func isSites(text string) bool {
	return strings.Trim(text, "0123456789") == "" && countSites(text) > 1
}

func countSites(sites string) int {
	return len(slices.Compact(slices.Sorted(slices.Values([]byte(sites)))))
}

// Parse converts a number of hosts and their conditions, as in "4,flow=0.1,loss=0.002". The caller must then
// set Gbit and Latency, and call [Spec.Check].
func Parse(text string) (Spec, error) {
	words := strings.Split(text, ",")
	hosts, err := strconv.Atoi(words[0])
	if err != nil || hosts < 2 || hosts > MaxHosts {
		return Spec{}, fmt.Errorf("want 2 to %d hosts and then any conditions, as in 4,loss=0.002", MaxHosts)
	}

	s := Spec{Hosts: hosts}
	for _, word := range words[1:] {
		if err := s.set(word); err != nil {
			return Spec{}, err
		}
	}
	return s, nil
}

// set applies a word of the form NAME=VALUE.
func (s *Spec) set(word string) error {
	name, value, _ := strings.Cut(word, "=")

	var names []string
	for _, c := range s.conditions() {
		switch {
		case c.name != name:
			names = append(names, c.name)
		case c.format() != "":
			return fmt.Errorf("%s is given twice", name)
		case c.parse(value):
			return nil
		default:
			return fmt.Errorf("%s is %q, want %s", name, value, c.want)
		}
	}
	return fmt.Errorf("unknown condition %q; want one of %s", name, strings.Join(names, ", "))
}

// Check returns an error if the conditions do not fit each other or the links.
func (s Spec) Check() error {
	separatesSites := s.Uplink > 0 || s.Distance > 0
	allLinks := float64(s.Hosts) * s.Gbit

	switch {
	case s.Slow > 0 && s.Flow == 0:
		return errors.New("slow needs flow, the rate of the other connections")
	case s.Flow > s.Gbit:
		return fmt.Errorf("flow is %g Gbit/s, want at most the %g of --gbit", s.Flow, s.Gbit)
	case s.Sites == "" && separatesSites:
		return errors.New("uplink and distance need sites, as in sites=0011")
	case s.Sites != "" && !separatesSites:
		return errors.New("sites needs uplink or distance")
	case s.Sites != "" && len(s.Sites) != s.Hosts:
		return fmt.Errorf("sites has %d digits, want one for each of the %d hosts", len(s.Sites), s.Hosts)
	case s.Uplink > allLinks:
		return fmt.Errorf("uplink is %g Gbit/s, want at most the %.6g of all hosts together", s.Uplink, allLinks)
	case s.Latency+s.Distance > MaxDelay:
		return fmt.Errorf("--latency and distance add up to %v, want at most %v", s.Latency+s.Distance, MaxDelay)
	}
	return nil
}

// Conditions returns the conditions in the syntax of [Parse]. It is empty for an ideal network.
func (s Spec) Conditions() string {
	var words []string
	for _, c := range s.conditions() {
		if text := c.format(); text != "" {
			words = append(words, c.name+"="+text)
		}
	}
	return strings.Join(words, ",")
}

// Flags returns the flags with which "arbench vs" emulates s.
func (s Spec) Flags() string {
	hosts := strings.TrimSuffix(fmt.Sprintf("%d,%s", s.Hosts, s.Conditions()), ",")
	return fmt.Sprintf("--emulate %s --gbit %g --latency %s", hosts, s.Gbit, formatTime(s.Latency))
}

// SiteCount returns the number of sites, which is 0 if the hosts are not divided.
func (s Spec) SiteCount() int { return countSites(s.Sites) }

// crossesSites reports whether two hosts, given by their indexes, are at different sites.
func (s Spec) crossesSites(from, to int) bool { return s.Sites != "" && s.Sites[from] != s.Sites[to] }

func (s Spec) dropsPackets() bool { return s.Loss > 0 || s.Buffer > 0 }

// congestionControl returns the algorithm with which TCP runs as on a real host. It is empty if TCP is
// taken out of the comparison instead, which is possible only without drops.
func (s Spec) congestionControl() string {
	if s.dropsPackets() {
		return cmp.Or(s.TCP, "cubic") // the default of Linux
	}
	return s.TCP
}

// maxDroppingGbit limits the total rate of a drawn network that drops packets. The switch must handle each of
// those packets by itself, and not 64 KiB at once.
const maxDroppingGbit = 1

// Draw returns the random network of a seed. It has at least one condition, and two cores can drive it.
func Draw(seed uint64) Spec {
	random := rand.New(rand.NewPCG(seed, 0))
	for {
		s := draw(random)
		tooFast := s.dropsPackets() && float64(s.Hosts)*s.Gbit > maxDroppingGbit
		if s.Conditions() != "" && !tooFast {
			return s
		}
	}
}

func draw(random *rand.Rand) Spec {
	oneOf := func(values ...int) int { return values[random.IntN(len(values))] }
	sometimes := func() bool { return random.IntN(5) < 2 }

	// Whole Mbit/s keep the text short.
	mbit := oneOf(100, 150, 200, 300)
	fractionOfLink := func(divisor int) float64 { return float64(mbit/divisor) / 1000 }

	s := Spec{
		Hosts:   3 + random.IntN(6),
		Gbit:    fractionOfLink(1),
		Latency: time.Duration(oneOf(100, 250, 1000, 2500, 5000)) * time.Microsecond,
	}

	if sometimes() {
		s.Flow = fractionOfLink(oneOf(2, 3, 5))
		s.Slow = float64(oneOf(0, 0, 10, 25)) / 100
	}

	if sometimes() {
		second := 1 + random.IntN(s.Hosts-1)
		sites := []byte(strings.Repeat("0", s.Hosts-second) + strings.Repeat("1", second))
		if sometimes() {
			random.Shuffle(len(sites), func(i, j int) { sites[i], sites[j] = sites[j], sites[i] })
		}
		s.Sites = string(sites)
		s.Uplink = fractionOfLink(oneOf(1, 2))
		s.Distance = time.Duration(oneOf(0, 2, 5, 10)) * time.Millisecond
	}

	if sometimes() {
		if sometimes() {
			s.Loss = float64(oneOf(5, 10, 20)) / 10_000
		} else {
			s.Buffer = oneOf(128, 256, 512) << 10
		}
		if sometimes() {
			s.TCP = "bbr"
		}
	}
	return s
}
