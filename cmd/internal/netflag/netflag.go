// Package netflag implements the flags that describe a cluster's network, for ringo hint and ringsim.
package netflag

import (
	"errors"
	"math"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/placement"
)

// Flags holds the values of the flags.
type Flags struct {
	placement.Network
	Profile *calibration.Profile // nil without --profile
}

// flagOf names the flag that sets each field of a placement.Network.
var flagOf = map[string]string{
	"NICGbits":         "gbit",
	"NICs":             "nics",
	"Oversubscription": "oversubscription",
	"NodeGbits":        "node-gbit",
	"LatencyUS":        "latency",
}

// FlagFor returns the flag, with its dashes, that replaces an assumption.
func FlagFor(a placement.Assumption) string { return "--" + flagOf[a.Field] }

// Names lists the flags.
var Names = []string{"gbit", "nics", "oversubscription", "node-gbit", "latency", "profile"}

// Add declares the flags in the current group of f.
func (n *Flags) Add(f *cli.Flags) {
	f.Add("", "gbit", "X", "10", "rate of one NIC in Gbit/s", cli.Into(&n.NICGbits, positive), cli.NoCompletion)
	f.Add("", "nics", "N", "1", "NICs per node", cli.Into(&n.NICs, parseCount), cli.NoCompletion)
	f.Add("", "oversubscription", "LIST", "2:1",
		"rate of all NICs in a rack relative to its uplink; further ratios, as in 2:1,8:1, are for the next levels",
		cli.Into(&n.Oversubscription, parseRatios), cli.NoCompletion)
	f.Add("", "node-gbit", "X", "80", "rate between two ranks of a node in Gbit/s; at least that of a NIC",
		cli.Into(&n.NodeGbits, positive), cli.NoCompletion)
	f.Add("", "latency", "D", "", "latency between two nodes on one switch, such as 5us",
		cli.Into(&n.LatencyUS, parseMicroseconds), cli.NoCompletion)
	f.Add("", "profile", "FILE", "", "link costs from arbench tune", n.setProfile, cli.Files)
}

func (n *Flags) setProfile(file string) error {
	profile, err := calibration.Load(file)
	if err != nil {
		return err
	}
	if profile.Topology == nil {
		return errors.New("the profile was measured on a single host; run arbench tune on several hosts under a launcher")
	}

	n.Profile = profile
	n.Measured = profile.Topology.Levels()
	return nil
}

// Notes returns one line for each flag that has no effect on t, and one that lists the assumptions
// together with the flags that replace them.
func (n *Flags) Notes(t *placement.Topology, assumptions []placement.Assumption) (notes []string) {
	uplinkLevels := len(t.Levels()) - 2 // all but those of the node and the NICs
	for _, l := range t.Levels() {
		if l.NVLink {
			uplinkLevels--
		}
	}
	if uplinkLevels == 0 && n.Oversubscription != nil {
		notes = append(notes, "ignoring --oversubscription: all nodes are on one switch")
	} else if len(n.Oversubscription) > uplinkLevels {
		notes = append(notes, "ignoring the last ratios of --oversubscription: the topology has fewer levels of uplinks")
	}

	var list []string
	for _, a := range assumptions {
		list = append(list, a.Value+" ("+FlagFor(a)+")")
	}
	if list != nil {
		notes = append(notes, "assuming "+strings.Join(list, "; ")+"; --profile takes measured costs")
	}
	return notes
}

// positive parses a positive number.
func positive(text string) (float64, error) {
	x, err := cli.Float(text)
	if err != nil || !(x > 0) || math.IsInf(x, 0) {
		return 0, errors.New("want a positive number")
	}
	return x, nil
}

func parseCount(text string) (int, error) {
	n, err := cli.Int(text)
	if err != nil || n < 1 {
		return 0, errors.New("want a positive integer")
	}
	return n, nil
}

func parseMicroseconds(text string) (float64, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, errors.New("want a positive duration, such as 5us")
	}
	return float64(d) / float64(time.Microsecond), nil
}

// parseRatios parses a list such as "3:2,4".
func parseRatios(list string) ([]float64, error) {
	var ratios []float64
	for text := range strings.SplitSeq(list, ",") {
		downText, upText, found := strings.Cut(text, ":")
		if !found {
			upText = "1"
		}

		down, downErr := positive(downText)
		up, upErr := positive(upText)
		if downErr != nil || upErr != nil || down < up {
			return nil, errors.New("want ratios of at least 1:1, such as 4:1 or 2:1,8:1")
		}
		ratios = append(ratios, down/up)
	}
	return ratios, nil
}
