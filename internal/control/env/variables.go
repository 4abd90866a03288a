// Package env lists and parses the RINGO_* environment variables.
package env

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Variable documents an environment variable.
type Variable struct {
	Name        string
	Scope       Scope
	Example     string
	Description string // without a trailing period
}

// A Scope says what a variable describes, and therefore to which groups of a process it applies. Each group
// has a scope too, and uses the variables of that scope and of the preceding ones. For example, a group with
// the scope Store uses RINGO_LOG (Process) and RINGO_STORE (Store), but not RINGO_RANK (Ranks). See
// launcher.Group.Scope.
type Scope int

// The values of Scope.
const (
	Process Scope = iota // this process or its host; applies to every group
	Store                // the launcher's store
	Ranks                // the launcher's ranks
	Job                  // the launcher's group
)

// String returns "process", "store", "ranks" or "job".
func (s Scope) String() string { return [...]string{"process", "store", "ranks", "job"}[s] }

// Includes reports whether the named variable applies to a group with scope s. That is true of all
// variables that are not Ringo's.
func (s Scope) Includes(name string) bool {
	return !slices.ContainsFunc(Variables, func(v Variable) bool { return v.Name == name && v.Scope > s })
}

// Variables lists all supported variables. "go test -update" copies it to docs/reference/variables.md.
var Variables = []Variable{
	{"RINGO_RANK", Ranks, "0", "rank of this process, or `auto` to get one in Join; overrides the launcher if `RINGO_WORLD_SIZE` is also set"},
	{"RINGO_WORLD_SIZE", Ranks, "4", "number of ranks"},
	{"RINGO_LOCAL_RANK", Ranks, "0", "rank of this process within its host"},
	{"RINGO_LOCAL_WORLD_SIZE", Ranks, "4", "number of ranks on this host"},
	{"RINGO_LABEL", Process, "trainer", "label of this process, which all ranks read from `Group.Members`; at most 256 bytes"},
	{"RINGO_PROGRAM_VERSION", Ranks, "v2", "version of your program; a running job refuses a process with another one"},
	{"RINGO_JOB", Store, "run-17", "job ID; identical on all ranks and unique to each run"},
	{"RINGO_STORE", Store, "tcp://host1:29000", "rendezvous address: tcp:// on the serving rank's host, file:///DIR, ringo:// or etcd://"},
	{"RINGO_SERVE", Store, "true", "whether this process serves the store (default: true on one rank, normally rank 0)"},
	{"RINGO_SERVICE", Store, "train:29000", "headless service of a Kubernetes Job, with an optional port"},
	{"RINGO_TOKEN", Store, "SECRET", "random secret of at least 16 bytes that replaces the user key"},
	{"RINGO_TOKEN_FILE", Store, "/run/secrets/ringo", "file that contains the token"},
	{"RINGO_TLS_CERT", Store, "/etc/ringo/tls.crt", "PEM certificate of this process, used instead of the key derived from the token"},
	{"RINGO_TLS_KEY", Store, "/etc/ringo/tls.key", "PEM private key of that certificate"},
	{"RINGO_TLS_CA", Store, "/etc/ringo/ca.crt", "PEM certificates of the authorities that issue those of the peers"},
	{"RINGO_PLAINTEXT", Ranks, "true", "leave TCP payloads unencrypted on a trusted network; must be the same on all ranks"},
	{"RINGO_INSECURE", Store, "true", "without a token or certificates, admit any process instead of requiring the user key"},
	{"RINGO_TRANSPORT", Process, "shm,verbs", "allowed transports in order of preference: inproc, shm, verbs (RDMA), tcp; by default all"},
	{"RINGO_REDUCTION_ORDER", Ranks, "rank", "order of reductions: algorithm (the default), or rank to match a serial loop"},
	{"RINGO_ALGORITHM", Ranks, "allreduce:ring", "algorithm for the calls that can use it, as in `Tuning.Algorithm`; the same on all ranks"},
	{"RINGO_CONNS", Ranks, "4", "fixed number of connections per peer, from 1 to 16; the same on all ranks"},
	{"RINGO_NETWORK", Process, "eth0,eth1", "only networks to listen on and send over: interfaces, subnets such as 10.9.0.0/24, or addresses"},
	{"RINGO_PORTS", Process, "29100-29199", "listening port range; allow one port per local rank and two more for the store"},
	{"RINGO_ADVERTISE", Process, "203.0.113.7", "address that peers use to reach this host, for example behind NAT"},
	{"RINGO_IB_HCA", Process, "mlx5_0,mlx5_1:2", "RDMA devices or ports to use, or to exclude after `^`; by default the compute fabric"},
	{"RINGO_IB_GID_INDEX", Process, "3", "GID table entry; by default a routable RoCE v2 address"},
	{"RINGO_IB_TC", Process, "106", "traffic class of RoCE packets"},
	{"RINGO_IB_SL", Process, "1", "InfiniBand service level"},
	{"RINGO_IB_PKEY", Process, "1", "index of the InfiniBand partition key (default: the first with full membership)"},
	{"RINGO_IB_PCI_RELAXED_ORDERING", Process, "0", "0 disables PCIe relaxed ordering for RDMA payloads"},
	{"RINGO_CROSS_NIC", Process, "1", "whether different rails reach each other: 0 never, 1 always, 2 within a subnet (the default)"},
	{"RINGO_NET_GDR_LEVEL", Process, "SYS", "greatest PCI distance for GPUDirect RDMA: LOC (never), PIX, PXB (the default), PHB or SYS"},
	{"RINGO_TOPO_FILE", Process, "topo.xml", "NCCL topology file of a virtual machine; by default `NCCL_TOPO_FILE`"},
	{"RINGO_P2P_DISABLE", Process, "1", "1 makes the GPUs of a host exchange data through host memory, like `NCCL_P2P_DISABLE`"},
	{"RINGO_PLACE", Process, "zone=a/rack=r7", "location of this process, outermost level first; a bare name is a node, not a zone"},
	{"RINGO_PROFILE", Process, "profile.json", "tuning profile written by `arbench tune`; all ranks use rank 0's"},
	{"RINGO_NODE", Process, "node3", "Kubernetes node of this process; its labels take precedence over `RINGO_PLACE`"},
	{"RINGO_HINT", Ranks, "{…}", "placement hint given to the scheduler; the ranks log whether it was satisfied"},
	{"RINGO_JOIN_TIMEOUT", Process, "2m", "time limit for all ranks to join (default: 2m); `none` disables it"},
	{"RINGO_OP_TIMEOUT", Process, "5m", "time limit for one collective or wait for a message (default: `none`)"},
	{"RINGO_PEER_TIMEOUT", Process, "10s", "time after which a frozen or unreachable rank is considered failed (default: 10s)"},
	{"RINGO_MIN_SIZE", Job, "1", "smallest group that Recover, Shrink and Grow may return, and with which `RINGO_RANK=auto` starts"},
	{"RINGO_SPARES", Ranks, "1", "number of ranks, counted from the last, that wait to take the place of a failed one"},
	{"RINGO_DUMP_DIR", Process, "/scratch/dumps", "directory for flight-recorder dumps after a failure; `none` disables them"},
	{"RINGO_TRACE_DIR", Process, "/scratch/trace", "directory to which each rank writes a detailed trace when a group closes or fails"},
	{"RINGO_LEASE_DIR", Job, "/shared/lease", "directory through which a `ddp` job reports and is preempted; set by `ringsim deploy`"},
	{"RINGO_NOTIFY_FILE", Job, "/tmp/rank3", "file in which this process reports its membership to the launcher; set by `ringo run`"},
	{"RINGO_LOG", Process, "info", "minimum log level: debug, info, warn or error"},
}

// Get returns the value of the named variable without surrounding white space. A file of variables that was saved on
// Windows leaves a carriage return in each value.
func Get(name string) string { return strings.TrimSpace(os.Getenv(name)) }

// Duration parses the named variable. It returns 0 if the variable is not set and -1 (no limit) for
// "none".
func Duration(name string) (time.Duration, error) {
	text := Get(name)
	switch text {
	case "":
		return 0, nil
	case "none":
		return -1, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%s=%q: want a duration with a unit, such as 90s or 5m", name, text)
	}
	return d, nil
}

// Logger returns log with the minimum level set by RINGO_LOG, if any.
func Logger(log *slog.Logger) (*slog.Logger, error) {
	text := Get("RINGO_LOG")
	if text == "" {
		return log, nil
	}
	h := levelHandler{Handler: log.Handler()}
	if err := h.level.UnmarshalText([]byte(text)); err != nil {
		return log, fmt.Errorf("RINGO_LOG=%q: want debug, info, warn or error", text)
	}
	return slog.New(h), nil
}

// Unknown returns a warning with a suggested spelling for each unrecognized RINGO_* variable.
// Entries have the form NAME=VALUE, as returned by os.Environ.
func Unknown(variables []string) (warnings []string) {
	for _, v := range variables {
		name, _, _ := strings.Cut(v, "=")
		if name == "RINGO_SERVICE_HOST" {
			// Kubernetes injects this and other RINGO_* variables for a Service named ringo. They cannot be told from
			// misspellings, so warn of none.
			return nil
		}
		if isMisspelled(name) {
			warnings = append(warnings, fmt.Sprintf("unknown variable %s; did you mean %s?", name, nearest(name)))
		}
	}
	return warnings
}

// isMisspelled reports whether name has Ringo's prefix, but neither Ringo nor its tests read it.
func isMisspelled(name string) bool {
	if !strings.HasPrefix(name, "RINGO_") || strings.HasPrefix(name, "RINGO_TEST_") {
		return false
	}
	return !slices.ContainsFunc(Variables, func(known Variable) bool { return known.Name == name })
}

// ncclSpellings maps NCCL's variables, with Ringo's prefix, to equivalents that are spelled differently.
var ncclSpellings = map[string]string{
	"RINGO_SOCKET_IFNAME":    "RINGO_NETWORK",
	"RINGO_IB_DISABLE":       "RINGO_TRANSPORT",
	"RINGO_IB_TIMEOUT":       "RINGO_PEER_TIMEOUT",
	"RINGO_ALGO":             "RINGO_ALGORITHM",
	"RINGO_NSOCKS_PERTHREAD": "RINGO_CONNS",
	"RINGO_SOCKET_NTHREADS":  "RINGO_CONNS",
	"RINGO_DEBUG":            "RINGO_LOG",
}

// nearest returns the known variable closest to name, ignoring case.
func nearest(name string) string {
	name = strings.ToUpper(name)
	if equivalent, ok := ncclSpellings[name]; ok {
		return equivalent
	}

	closest := slices.MinFunc(Variables, func(a, b Variable) int {
		return editDistance(a.Name, name) - editDistance(b.Name, name)
	})
	return closest.Name
}

// editDistance returns the Levenshtein distance between a and b.
func editDistance(a, b string) int {
	// In round i, previous[j] is the distance from a[:i] to b[:j], and current[j] that from a[:i+1].
	previous := make([]int, len(b)+1)
	current := make([]int, len(b)+1)
	for j := range previous {
		previous[j] = j
	}

	for i := range len(a) {
		current[0] = i + 1
		for j := range len(b) {
			replaced := previous[j]
			if a[i] != b[j] {
				replaced++
			}
			inserted := current[j] + 1
			deleted := previous[j+1] + 1
			current[j+1] = min(replaced, inserted, deleted)
		}
		previous, current = current, previous
	}
	return previous[len(b)]
}

// levelHandler overrides the minimum level of a handler.
type levelHandler struct {
	slog.Handler
	level slog.Level
}

func (h levelHandler) Enabled(_ context.Context, l slog.Level) bool { return l >= h.level }

func (h levelHandler) WithAttrs(a []slog.Attr) slog.Handler {
	return levelHandler{h.Handler.WithAttrs(a), h.level}
}

func (h levelHandler) WithGroup(name string) slog.Handler {
	return levelHandler{h.Handler.WithGroup(name), h.level}
}

// Ports returns the inclusive range in RINGO_PORTS, or 0, 0 if it is not set.
func Ports() (first, last int, err error) {
	text := Get("RINGO_PORTS")
	if text == "" {
		return 0, 0, nil
	}
	first, last, err = ParsePorts(text)
	if err != nil {
		return 0, 0, fmt.Errorf("RINGO_PORTS: %w", err)
	}
	return first, last, nil
}

// ParsePorts parses a port range ("5000-5010") or a single port ("5000").
func ParsePorts(s string) (first, last int, err error) {
	lowText, highText, isRange := strings.Cut(s, "-")
	if !isRange {
		highText = lowText
	}

	low, lowErr := strconv.ParseUint(lowText, 10, 16)
	high, highErr := strconv.ParseUint(highText, 10, 16)
	if lowErr != nil || highErr != nil || low == 0 || low > high {
		return 0, 0, fmt.Errorf("port range %q: want LOW-HIGH with 1 <= LOW <= HIGH <= 65535, as in 5000-5010", s)
	}
	return int(low), int(high), nil
}
