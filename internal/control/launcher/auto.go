package launcher

import (
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
)

// AutoRank is the rank of a process that gets its rank when it joins. It is not -1, which is too easily the result
// of a failed search, and which stands for a client of the store that is no part of the job.
const AutoRank = -2

// auto is the value of RINGO_RANK that stands for AutoRank.
const auto = "auto"

// RankAttr returns the attribute that identifies a process in the log. rank may be AutoRank.
func RankAttr(rank int) slog.Attr {
	if rank == AutoRank {
		return slog.String("rank", auto)
	}
	return slog.Int("rank", rank)
}

// WithAutoRank returns getenv as it would be with RINGO_RANK=auto.
func WithAutoRank(getenv func(string) string) func(string) string {
	return func(name string) string {
		if name == rankVariable {
			return auto
		}
		return getenv(name)
	}
}

// ErrNeedsSharedStore explains why the store of a job without ranks cannot be embedded.
var ErrNeedsSharedStore = errors.New("RINGO_RANK=auto (AutoRank) needs a store that runs outside the workers, " +
	`because none of them knows beforehand that it is rank 0; run "ringo store" and set RINGO_STORE=ringo://HOST:PORT, ` +
	"or use etcd (RINGO_STORE=etcd://HOST:PORT)")

// CheckSharedStore returns an error that wraps ErrNeedsSharedStore unless l has a standalone store, or one with a
// registered scheme.
func (l Launch) CheckSharedStore() error {
	address, err := ParseAddress(l.Store)
	switch {
	case err != nil: // any address other than "" has been validated
		return fmt.Errorf("RINGO_STORE is not set, but %w", ErrNeedsSharedStore)
	case !address.Standalone && address.URL == nil:
		return fmt.Errorf("a rank would serve the store %s, but %w", l.Store, ErrNeedsSharedStore)
	}
	return nil
}

// autoLocalRank returns the index by which a process without a rank selects its GPU. Any index will do if the
// process sees a single GPU. Otherwise a guess would make the workers of a host share one GPU without a warning.
func (e environment) autoLocalRank() (int, error) {
	// CUDA's variable selects among the GPUs that the container runtime's variable has made visible.
	for _, name := range []string{"CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES"} {
		if oneGPU.MatchString(strings.TrimSpace(e.get(name))) {
			return 0, nil
		}
	}
	return 0, errors.New("with RINGO_RANK=auto, the local rank is not known before Join; " +
		"name this worker's GPU in CUDA_VISIBLE_DEVICES, set RINGO_LOCAL_RANK and RINGO_LOCAL_WORLD_SIZE, " +
		"or select the GPU after Join with Group.LocalRank")
}

// oneGPU matches a list of devices that names a single GPU by its index or UUID. That may follow a kind of the
// Container Device Interface, as in "nvidia.com/gpu=0". Other values without a comma, such as "all", "void",
// "nvidia.com/gpu=all" or a directory, say nothing about the number of GPUs.
var oneGPU = regexp.MustCompile(`^([\w.-]+/[\w.-]+=)?((gpu|mig|-)?\d+(:\d+)?|(GPU|MIG)-[\w/-]+)$`)
