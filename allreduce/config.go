package allreduce

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/defaults"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Version is the library's version, which make release writes. Ranks of different
// versions refuse each other in Join.
const Version = "0.1.0"

// PoolLimit bounds the memory that a Group uses beyond the caller's buffers, in
// bytes, whatever the message size. Buffers on devices need more, see docs/CUDA.md.
const PoolLimit = 64 << 20

// Config says how a rank joins its group. The zero value works: the launcher's
// environment says who this is, and without a launcher the group has one rank.
// Fields marked "same on all ranks" are compared in Join.
type Config struct {
	// Name tells apart the groups that meet in one Store: those that are joined at once need one each.
	// Default "world".
	Name string
	// Rank and Ranks are this rank, from 0, and the world size. Both 0: the
	// environment says them (see rendezvous.FromEnv).
	Rank, WorldSize int
	// Store is where the ranks meet: a client of this process's own, for all its groups. The caller closes it after
	// the last of them. Nil opens the one that the environment names, which is closed with the last Group.
	Store rendezvous.Store
	// Token is the job's shared secret; same on all ranks, and never sent. Nil
	// takes the environment's RINGO_TOKEN or RINGO_TOKEN_FILE. Without a token
	// any process that reaches a port can join.
	Token []byte
	// Drivers are the transports to use, best first. Nil: defaults.Drivers. Ranks
	// of one host share memory over the first that can; messages go over the first
	// that joins all ranks. Each has a name of its own.
	Drivers []transport.Driver
	// Algorithm is "auto" (the default) or the name of one, as in package choose;
	// same on all ranks. Auto chooses by size, from Profile. A collective for
	// which the named algorithm does not exist is chosen for as by auto.
	Algorithm string
	// Reproducible says whether every element is summed in rank order, left to
	// right, whatever the transport, algorithm and hosts; same on all ranks. See
	// the package comment. Default: on. An Algorithm that adds in another order needs Off.
	Reproducible Switch
	// Profile is the cost model by which algorithms are chosen; rank 0's counts
	// for all. Nil: the one in the file RINGO_PROFILE, or tuner.Default.
	Profile *tuner.Profile
	// RingOrder is the order of the ranks around a ring; a permutation of 0 … Ranks-1, same on all ranks. It changes the
	// order of additions in the algorithms "ring", "halving-doubling" and "hierarchical", and nothing else. Nil: by where the ranks run, so
	// that the ring leaves each host, rack and so on once (see docs/PLACEMENT.md), or by rank if nothing says it.
	RingOrder []int
	// Hint is what the scheduler was told about this job. Join logs whether it has followed that, on rank 0. Nil:
	// RINGO_HINT says it, if there was any.
	Hint *placement.Hint
	// SubChunk is the longest piece in bytes that the pipeline moves at a time,
	// Depth how many are in flight per neighbour, Conns the connections per
	// neighbour; same on all ranks. 0: 256 KiB, what the Profile says (see
	// tuner.Profile.Depth), and 1. They change no result.
	SubChunk, Depth, Conns int
	// RegisterThreshold is the length in bytes from which a piece of memory that is not
	// registered, of up to four sub-chunks, is registered for its transfer, where the
	// transport needs that; what is shorter is copied. 0: 512 KiB; -1: all is copied. It
	// changes no result.
	RegisterThreshold int
	// GPUPath is the way that messages take from and to buffers on devices: Direct (the
	// default), Staged or Hosted. It changes no result.
	GPUPath GPUPath
	// CollectStats has the Group measure what Stages returns.
	CollectStats bool
	// What is 0 of the following is taken from RINGO_JOIN_TIMEOUT, RINGO_OP_TIMEOUT and RINGO_PEER_TIMEOUT first.
	//
	// JoinTimeout bounds Join, Split, Shrink and Grow (default 2 minutes; negative: no limit).
	JoinTimeout time.Duration
	// OpTimeout bounds each collective: one that takes longer ends the group, with an error that names who
	// is late. 0 or negative: no limit. A dead, frozen or unreachable rank ends the group without it; one that lives
	// and is late, as while it writes a checkpoint, does not.
	OpTimeout time.Duration
	// WarnAfter is how long a collective waits until all ranks log who is late, and again after each
	// doubling. Default: 30 s; negative: never.
	WarnAfter time.Duration
	// PeerTimeout is how long an unreachable host goes unnoticed (default 10 s).
	PeerTimeout time.Duration
	// Logger takes progress while joining and refused strangers. Nil: slog.Default, with
	// the level that RINGO_LOG names.
	Logger *slog.Logger

	launch   rendezvous.Launch // what the environment says
	location string            // where this process runs in the cluster, or ""
}

// Switch is a setting that is on, off or left to the library.
type Switch uint8

// The values of a Switch.
const (
	Default Switch = iota
	On
	Off
)

func (s Switch) String() string { return [...]string{"default", "on", "off"}[min(s, Off)] }

// GPUPath is a way of messages from and to the memory of devices.
type GPUPath = pipeline.GPUPath

// The routes.
const (
	// GPUDirectRDMA: network cards read and write the devices' memory, by RDMA, and the devices
	// add. Where that cannot be, the way is Hosted.
	GPUDirectRDMA = pipeline.GPUDirectRDMA
	// HostStaging: messages are copied through the host, and the devices add.
	HostStaging = pipeline.HostStaging
	// HostReduction: each part of a buffer is copied to the host once, added there, and copied back.
	HostReduction = pipeline.HostReduction
)

// pipeline is the configuration of the loop in a team of that many ranks.
func (c *Config) pipeline(team int) pipeline.Config {
	return pipeline.Config{SubChunk: c.SubChunk, Depth: c.Depth, Rank: c.Rank, WorldSize: c.WorldSize, StagingBlock: pipeline.DefaultStagingBlock(team),
		RegisterThreshold: c.RegisterThreshold, GPUPath: c.GPUPath, CollectStats: c.CollectStats, Logger: c.Logger}
}

// maxConns bounds the connections per neighbour.
const maxConns = 16

// complete fills in the defaults and refuses what makes no sense.
func (c Config) complete() (Config, error) {
	if err := c.fromEnvironment(); err != nil {
		return c, err
	}
	if err := c.fromVariables(); err != nil {
		return c, err
	}
	c.Name = or(c.Name, "world")
	c.Algorithm = or(c.Algorithm, "auto")
	c.JoinTimeout = or(c.JoinTimeout, 2*time.Minute)
	c.WarnAfter = or(c.WarnAfter, 30*time.Second)
	c.PeerTimeout = or(c.PeerTimeout, transport.DefaultPeerTimeout)
	c.Conns = or(c.Conns, 1)
	if c.Drivers == nil {
		c.Drivers = defaults.Drivers()
	}
	if c.Profile == nil {
		c.Profile = tuner.Default()
	}
	pc, err := c.pipeline(0).Validate(PoolLimit)
	if err != nil {
		return c, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	c.SubChunk = pc.SubChunk
	return c, c.validate()
}

// fromEnvironment takes what the Config leaves open from the launcher.
func (c *Config) fromEnvironment() error {
	switch {
	case c.WorldSize == 0 && c.Rank != 0:
		return fmt.Errorf("%w: Config.Rank is %d, but Config.Ranks is missing; set it to the number of ranks, or set neither, and the launcher's environment says both", ErrInvalid, c.Rank)
	case c.WorldSize != 0 && (c.Rank < 0 || c.Rank >= c.WorldSize):
		return nil // validate says so
	}
	l, err := c.readEnvironment()
	if err != nil {
		return fmt.Errorf("%w: environment: %w", ErrInvalid, err)
	}
	if c.Token != nil {
		l.Token = c.Token
	}
	c.Rank, c.WorldSize, c.Token, c.launch = l.Rank, l.WorldSize, l.Token, l
	return nil
}

func (c *Config) readEnvironment() (rendezvous.Launch, error) {
	if c.WorldSize != 0 {
		return rendezvous.StoreFromEnv(os.Getenv, c.Rank, c.WorldSize)
	}
	l, found, err := rendezvous.FromEnv(os.Getenv)
	if err != nil || found {
		return l, err
	}
	alone := "no launcher says which rank this is; set Config.Rank and Config.Ranks, or RINGO_RANK and RINGO_WORLD_SIZE"
	switch { // who names a place to meet does not mean to be alone
	case c.Store != nil:
		return l, errors.New("Config.Store is set, but " + alone)
	case os.Getenv("RINGO_STORE") != "":
		return l, errors.New("RINGO_STORE is set, but " + alone)
	}
	return rendezvous.Launch{WorldSize: 1}, nil
}

func or[T comparable](v, otherwise T) T {
	var zero T
	if v == zero {
		return otherwise
	}
	return v
}

func (c *Config) validate() error {
	switch {
	case c.WorldSize < 1:
		return fmt.Errorf("%w: %d ranks; a group has at least 1", ErrInvalid, c.WorldSize)
	case c.Rank < 0 || c.Rank >= c.WorldSize:
		return fmt.Errorf("%w: rank %d of %d; ranks go from 0 to %d", ErrInvalid, c.Rank, c.WorldSize, c.WorldSize-1)
	case c.Conns < 1 || c.Conns > maxConns:
		return fmt.Errorf("%w: %d connections per neighbour, want 1 to %d", ErrInvalid, c.Conns, maxConns)
	case c.Algorithm != "auto" && !slices.Contains(tuner.Algorithms(), c.Algorithm):
		return fmt.Errorf("%w: algorithm %q; there are auto, %s", ErrInvalid, c.Algorithm, strings.Join(tuner.Algorithms(), ", "))
	case c.Reproducible == On && c.WorldSize > 2 && tuner.Reorders(c.Algorithm):
		return fmt.Errorf("%w: algorithm %s does not add in rank order, as Reproducible asks for; leave one of them out", ErrInvalid, c.Algorithm)
	case c.Reproducible > Off:
		return fmt.Errorf("%w: Reproducible is %d; want Default, On or Off", ErrInvalid, c.Reproducible)
	case c.Store == nil && c.WorldSize > 1 && c.launch.Store == "":
		return fmt.Errorf("%w: %d ranks but no Store to meet in; set Config.Store, or RINGO_STORE in the environment", ErrInvalid, c.WorldSize)
	case c.PeerTimeout < 0:
		return fmt.Errorf("%w: PeerTimeout, or RINGO_PEER_TIMEOUT, is none: give a limit, such as 10s", ErrInvalid)
	}
	if err := c.checkDrivers(); err != nil {
		return err
	}
	if c.RingOrder != nil {
		if err := schedule.CheckOrder(c.RingOrder, c.WorldSize); err != nil {
			return fmt.Errorf("%w: ring order: %w", ErrInvalid, err)
		}
	}
	return nil
}

func (c *Config) checkDrivers() error {
	if len(c.Drivers) == 0 {
		return fmt.Errorf("%w: Config.Drivers is empty; leave it nil for those that are right for most", ErrInvalid)
	}
	names := map[string]bool{}
	for i, d := range c.Drivers {
		switch {
		case d == nil:
			return fmt.Errorf("%w: Config.Drivers[%d] is nil", ErrInvalid, i)
		case names[d.Name()]:
			return fmt.Errorf("%w: Config.Drivers has two that are called %s", ErrInvalid, d.Name())
		}
		names[d.Name()] = true
	}
	return nil
}

// settings lists what must be the same on all ranks: lines of "name=value".
func (c *Config) settings() string {
	return fmt.Sprintf("library version=%s\nworld size=%d\nalgorithm=%s\nReproducible=%v\nring order=%v\nsub-chunk in bytes=%d\ndepth=%d\nconnections per neighbour=%d",
		Version, c.WorldSize, c.Algorithm, c.Reproducible, c.RingOrder, c.SubChunk, c.Depth, c.Conns)
}

func hostName() string {
	h, err := os.Hostname()
	if err != nil || h == "" {
		return "unknown host"
	}
	return h
}
