// Package env has the variables by which the user of a launcher sets what a
// program leaves open.
package env

import (
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"
)

// Variable is one of them.
type Variable struct {
	Name        string
	Example     string // as in "DURATION", or an example
	Description string // a sentence without its full stop
}

// Variables are all, in the order in which users need them. docs/DEPLOY.md has the
// same table.
var Variables = []Variable{
	{"RINGO_RANK", "0", "this process, where no launcher says it"},
	{"RINGO_WORLD_SIZE", "4", "the number of ranks"},
	{"RINGO_LOCAL_RANK", "0", "this process among those on its host"},
	{"RINGO_LOCAL_WORLD_SIZE", "4", "the number of ranks on this host"},
	{"RINGO_JOB", "run-17", "the job's identity: the same on all its ranks, new for each run"},
	{"RINGO_STORE", "tcp://node1:29000", "where the ranks meet: a port of rank 0's host, or file:///DIR, a directory that all share"},
	{"RINGO_SERVE", "true", "whether this process serves the store; by default rank 0 does"},
	{"RINGO_SERVICE", "train:29000", "the headless service of a Kubernetes Job, with a port or without"},
	{"RINGO_TOKEN", "SECRET", "the job's secret, without which nobody joins"},
	{"RINGO_TOKEN_FILE", "/run/secrets/ringo", "a file with the job's secret"},
	{"RINGO_NETWORK", "eth0", "the network between the hosts: an interface, a subnet such as 10.99.0.0/24, or an address"},
	{"RINGO_PORTS", "29100-29199", "the ports at which ranks listen: two for each rank of a host"},
	{"RINGO_ADVERTISE", "203.0.113.7", "the address at which the others reach this host, if it does not have it itself"},
	{"RINGO_PLACE", "block1/rack7/node3", "where this process runs in the cluster, from the outermost domain to the node"},
	{"RINGO_PROFILE", "profile.json", "what messages cost here, as `arbench tune` writes it; rank 0's counts"},
	{"RINGO_NODE", "node3", "the Kubernetes node of this process, whose labels say more than `RINGO_PLACE`"},
	{"RINGO_HINT", "{…}", "what the scheduler was told: the ranks say in the log whether it has followed that"},
	{"RINGO_JOIN_TIMEOUT", "2m", "how long to wait for all ranks; none: for ever"},
	{"RINGO_OP_TIMEOUT", "5m", "how long one collective may take; none: for ever"},
	{"RINGO_PEER_TIMEOUT", "10s", "how long an unreachable host goes unnoticed"},
	{"RINGO_LOG", "info", "what is logged: debug, info, warn or error, and what is worse"},
}

// Duration reads the variable name, 0 if it is not set. The word none is -1: no limit.
func Duration(name string) (time.Duration, error) {
	text := os.Getenv(name)
	switch text {
	case "":
		return 0, nil
	case "none":
		return -1, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%s=%s: want a duration with its unit, such as 90s or 5m", name, text)
	}
	return d, nil
}

// Logger is log with the level of RINGO_LOG, or log itself if that is not set.
func Logger(log *slog.Logger) (*slog.Logger, error) {
	text := os.Getenv("RINGO_LOG")
	if text == "" {
		return log, nil
	}
	h := levelHandler{Handler: log.Handler()}
	if err := h.level.UnmarshalText([]byte(text)); err != nil {
		return log, fmt.Errorf("RINGO_LOG=%s: want debug, info, warn or error", text)
	}
	return slog.New(h), nil
}

// Unknown says which of variables, each NAME=VALUE, begin like those of this
// package but are none, and which may have been meant.
func Unknown(variables []string) (warnings []string) {
	for _, v := range variables {
		name, _, _ := strings.Cut(v, "=")
		switch {
		case name == "RINGO_SERVICE_HOST": // Kubernetes has made variables for a service called ringo
			return nil
		case !strings.HasPrefix(name, "RINGO_") || strings.HasPrefix(name, "RINGO_TEST_"):
		case !slices.ContainsFunc(Variables, func(known Variable) bool { return known.Name == name }):
			warnings = append(warnings, fmt.Sprintf("%s has no meaning; the nearest that has one is %s", name, nearest(name)))
		}
	}
	return warnings
}

// nearest is the variable whose name takes the fewest changes of a letter to
// become name, in any case.
func nearest(name string) string {
	name = strings.ToUpper(name)
	return slices.MinFunc(Variables, func(a, b Variable) int { return editDistance(a.Name, name) - editDistance(b.Name, name) }).Name
}

// editDistance counts the letters to insert, delete or replace that make b of a.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1) // from what there is of a to each beginning of b
	for i := range row {
		row[i] = i
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replaced := diagonal
			if a[i] != b[j] {
				replaced++
			}
			diagonal = row[j+1]
			row[j+1] = min(replaced, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
