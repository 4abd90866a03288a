package allreduce

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/flight"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Version is the library version. All ranks of a job must use the same version.
const Version = "0.1.0"

// poolLimit is the size limit in bytes of a group's pool of pinned staging memory. Together with the buffers in
// shared memory, a rank uses at most 64 MiB of scratch memory per group for collectives on host buffers,
// regardless of the message size and the world size. docs/reference/collectives.md lists the parts and the
// exceptions. If any rank sets [Config.Device], the pool may grow to four times this size.
const poolLimit = 48 << 20

// AutoRank is the Config.Rank of a worker that gets its rank in [Join], like one with RINGO_RANK=auto. The workers
// need a store that none of them serves: a standalone store, etcd or Config.Store.
//
// The job starts when Config.WorldSize workers have arrived, not counting Config.Spares. If Config.MinSize is set, it
// also starts 5 seconds after that many have arrived, or after half of Config.JoinTimeout if that is shorter. The
// workers of each host get consecutive ranks. A worker that arrives later waits, for as long as the job runs, until
// [Group.Grow] gives it the lowest launch rank below its WorldSize that no member has. Each call of Join assigns the
// ranks anew. See docs/guides/launching.md#workers-without-ranks.
//
// If Config.WorldSize is set too, each call of Join is a worker of its own, so one process can run several. Close a
// group before joining it again in that case. Otherwise the size is RINGO_WORLD_SIZE, and the process is one worker.
const AutoRank = launcher.AutoRank

// Config configures [Join]. The zero value takes the rank, the world size and the store from the
// launcher's environment; without a launcher, the group has a single rank. A field that is set takes
// precedence over its environment variable. Groups created from a group inherit its configuration.
//
// A process may join further groups besides the one that the launcher (such as mpirun or Slurm) has set up. A
// Config describes the launcher's group if it has no Name, no Store, and a WorldSize that is 0 or the same as
// the launcher's. As a rule, only that group decides whether the launcher reports the job as successful, and
// only that group reads the variables that describe the job. Any other group still uses the launcher's store if
// Store is nil, and the launcher's ranks if WorldSize is 0. See docs/guides/launching.md#independent-groups.
type Config struct {
	// Name distinguishes groups that are joined concurrently through one store, and identifies the
	// group in errors, logs, metrics and traces. The default is "world".
	Name string
	// Rank is the index of this process, from 0 to WorldSize-1. If both are 0, they come from the
	// environment; see docs/guides/launching.md. With [AutoRank], Join assigns the rank.
	//
	// A WorldSize of 1 without a Store yields a group that contains only this process and contacts no other, even
	// if the process has inherited the environment of a larger job.
	Rank, WorldSize int
	// Label says what this member is, such as "trainer". All ranks read it as [Member.Label], in every group that
	// derives from this call of Join. Any number of members may have the same label, and Ringo gives it no meaning.
	// The default is RINGO_LABEL or "". Join returns [ErrInvalid] unless it is printable UTF-8 of at most 256 bytes.
	Label string
	// ProgramVersion is the version of your program, and must be the same on all ranks. Change it whenever the
	// program can no longer work with the previous one, for example because it sends other types. The empty
	// version differs from all others. The default is RINGO_PROGRAM_VERSION or "", and the limits are those of Label.
	//
	// If a process has another version than the running group, only its own Join fails, with [ErrConfigMismatch].
	// If ranks that start a group together differ, Join fails on all of them. See
	// docs/guides/serving.md#update-the-program.
	ProgramVersion string
	// MinSize is the smallest group that Recover, Shrink and Grow may return. If fewer ranks remain, these calls
	// wait for replacements; see [ErrTooFewRanks]. It must be the same on all ranks and does not apply to
	// subgroups. The default is RINGO_MIN_SIZE or 1. With [AutoRank], a MinSize that is set also lets the job start
	// with that many ranks.
	MinSize int
	// Spares is the number of processes that wait to replace a failed rank instead of joining the group. They are
	// the highest ranks: with a WorldSize of 10 and 2 spares, ranks 0 to 7 form the group, and ranks 8 and 9 are
	// spares. A spare blocks in Join until Recover or Shrink gives it the rank of a member that is gone. JoinTimeout
	// does not limit that wait while the job runs. If a failed rank is restarted after a spare has taken its
	// place, it becomes a spare itself. With [AutoRank], the spares are the workers that arrive last.
	//
	// Spares must be the same on all ranks. The default is RINGO_SPARES or 0.
	Spares int
	// Store is this rank's client of the rendezvous store. The caller closes it after the last
	// group that uses it. If it is nil, Join opens the store that the environment specifies.
	Store rendezvous.Store
	// Token is a random secret of at least 16 bytes. Ranks derive a key from it, with which they
	// authenticate each other and encrypt the store connection and TCP traffic between hosts (TLS 1.3).
	// The default comes from RINGO_TOKEN or RINGO_TOKEN_FILE. A group with its own Store and WorldSize does
	// not read a token that the launcher has generated.
	//
	// Without a token or certificates, the group uses the token with which [rendezvous.Dial] has opened Store, or else
	// the user key. Join creates that key in ~/.ringo.key on first use. Ranks that meet through a store from
	// [rendezvous.NewMemory] need no file. See SECURITY.md.
	Token []byte
	// TLS names PEM files to use instead of the derived key: Cert and Key for this process, valid for
	// clients and servers, and the CA that must have issued the peers' certificates. Host names are not
	// checked. A token, if set, must still match. The default comes from RINGO_TLS_CERT, RINGO_TLS_KEY
	// and RINGO_TLS_CA.
	TLS transport.TLSFiles
	// Plaintext turns off the encryption and the integrity protection of TCP payloads, for trusted networks. Ranks
	// still authenticate each other when they connect. It must be the same on all ranks. RINGO_PLAINTEXT=true also
	// sets it, except in a group with its own Store and WorldSize.
	Plaintext bool
	// Insecure turns off authentication for a job that has neither a token nor certificates, and would otherwise
	// use the user key (see Token). Any process that can reach the job's ports can then join it, and nothing is
	// encrypted.
	// RINGO_INSECURE=true also sets it.
	Insecure bool
	// Drivers lists the allowed transports in order of preference. Messages use the first one that
	// connects all ranks, and ranks on the same host share memory if a driver supports it. The
	// default is [DefaultDrivers].
	//
	// RINGO_TRANSPORT restricts the list, even if this field is set, and its order replaces the order of the list.
	// For example, "shm,verbs" requires RDMA between hosts, and "tcp" uses TCP even within a host. Join fails if
	// no allowed transport connects all ranks.
	Drivers []transport.Driver
	// Device is the GPU that this rank uses, such as a cuda.Device. It selects the nearest RDMA NIC and
	// does not restrict the buffers. By default, local rank i is assumed to use the host's GPU i in
	// PCI order; see docs/guides/rdma.md.
	//
	// Set Device if you pass GPU buffers. If any rank sets it, all ranks of the group divide their data into
	// pieces of several megabytes (see Tuning.SubChunk). Larger pieces need far fewer kernel launches, but more
	// scratch memory; see docs/guides/cuda.md.
	Device mem.Device
	// Hint is the placement hint that was given to the scheduler. Rank 0 logs whether the actual
	// placement satisfies it. The default comes from RINGO_HINT.
	Hint *placement.Hint
	// ReductionOrder selects the reproducibility guarantee, and must be the same on all ranks. The
	// default is AlgorithmOrder, unless RINGO_REDUCTION_ORDER is "rank".
	ReductionOrder ReductionOrder
	// Tuning holds performance settings. Most programs leave it zero.
	Tuning Tuning
	// Logger receives bootstrap progress and warnings about fallbacks and stragglers. The default
	// is slog.Default at the level in RINGO_LOG.
	Logger *slog.Logger
	// Observer, if not nil, receives an event for every operation. Combine several with
	// observe.Multi.
	Observer observe.Observer
	// DumpDir is the directory to which each rank writes its [Group.FlightRecord] when the group is aborted. The
	// value "none" turns that off. The default is RINGO_DUMP_DIR. Without that variable, the records go to
	// ringo/dumps/JOB in [os.UserCacheDir], where those of the last 20 jobs are kept. That last default does not
	// apply if Store is set or the world size is 1; nothing is written then.
	DumpDir string

	// JoinTimeout limits Join and Shrink, and also Agree once the group has failed. For Split, Sub and Grow, it
	// limits only the time after all ranks have made the call; until then, they wait like any collective. It is
	// also the time after which [Group.Recover] excludes the ranks that are stuck.
	//
	// The default is RINGO_JOIN_TIMEOUT or 2 minutes. A negative value means no limit.
	JoinTimeout time.Duration
	// OpTimeout limits each operation. When it expires, the group is aborted with an error that names the
	// straggler, which is the rank that the others are waiting for. It is needed only for ranks that are alive but
	// stuck, because PeerTimeout detects those that have failed. The default is RINGO_OP_TIMEOUT or no limit. A
	// negative value means no limit. It does not apply to calls with a context from [Idle].
	//
	// Each send, receive and probe is timed separately, and only while a caller waits for it: in a blocking call,
	// in [Work.Wait], or after a call of [Work.Done]. Its time starts again from zero whenever this rank begins a
	// collective, receives data from the peer, or sends the peer more than [MaxBufferedSend] bytes in one message.
	// A receive for a rare message therefore does not time out while the rank keeps running collectives.
	//
	// Setting OpTimeout also allows [Group.Recover] to exclude live ranks that do not call it.
	OpTimeout time.Duration
	// PeerTimeout is how long a rank may be frozen or unreachable before it counts as failed. The default is
	// RINGO_PEER_TIMEOUT or 10 seconds. With the default or a longer value, a group survives a network outage that
	// lasts 4/5 of PeerTimeout; see docs/reference/failures.md. While a debugger has stopped a rank on the same
	// Linux host, neither PeerTimeout nor JoinTimeout advances. On Linux, a rank whose garbage collector is held up
	// counts as busy, and not as frozen.
	PeerTimeout time.Duration
	// WarnAfter is how long an operation may wait before the ranks log a warning that names the straggler. The
	// default is 30 seconds. The warning is repeated whenever the wait has doubled, so by default after 60
	// seconds, 120 seconds and so on. A negative value disables it. Sends, receives and probes are timed as
	// described for OpTimeout.
	WarnAfter time.Duration

	// Join derives these fields.
	ledger        *record.Ledger        // shared by all groups that derive from one Join
	progress      *progress.Set         // likewise
	launch        launcher.Launch       // how to open the store; its rank may be the launcher's, and not Rank
	auto          membership.AutoConfig // applies if Rank is AutoRank
	location      string                // of this process in the cluster, or ""
	dumpNames     *flight.DumpNames     // set by Join
	notifier      *notifier             // set by Join
	algorithms    tuner.Selection       // parsed Tuning.Algorithm
	preference    *preference           // nil unless Tuning.Algorithm is from RINGO_ALGORITHM
	profile       *calibration.Profile  // the contents of Tuning.Profile
	scope         env.Scope             // of the variables that apply to the group
	beaconDrivers []transport.Driver    // see selectBeaconDrivers

	hookHolder // filled by package allreducetest
}

// ReductionOrder specifies the order in which the ranks' inputs are combined. It matters because
// floating-point addition is not associative.
type ReductionOrder uint8

const (
	// AlgorithmOrder lets each algorithm use its natural order, which allows ring AllReduce. Results
	// are bit-identical on all ranks, and from run to run with the same world size, placement and
	// configuration.
	AlgorithmOrder ReductionOrder = iota
	// RankOrder computes ((x0 + x1) + x2) + …, so results also match a serial loop and do not
	// depend on placement, transport or message size. It is slower on large clusters.
	RankOrder
)

// String returns "algorithm" or "rank".
func (o ReductionOrder) String() string {
	switch o {
	case AlgorithmOrder:
		return "algorithm"
	case RankOrder:
		return "rank"
	}
	return fmt.Sprintf("ReductionOrder(%d)", uint8(o))
}

// Tuning holds performance settings. Algorithm, RingOrder, SubChunk, Depth and Conns must be the same
// on all ranks.
type Tuning struct {
	// Algorithm overrides the automatic selection ("auto", the default). A name such as "ring"
	// applies to every collective, and a list such as "allreduce:ring,broadcast:binomial" only to
	// those listed. A call that cannot use its algorithm returns [ErrNotSupported] with the reason.
	// Barrier, BroadcastBytes, AllGatherBytes, Exchange, the collectives for Go values and the calls that create groups
	// always select automatically.
	// docs/internals/algorithms.md lists the algorithms.
	//
	// If the field is empty, RINGO_ALGORITHM applies, with one difference: a call that cannot use the variable's
	// algorithm does not fail, but selects another automatically. Rank 0 then logs a warning, unless the named
	// algorithm does not exist for that kind of collective at all.
	Algorithm string
	// Profile names a file written by "arbench tune". It holds the measured costs from which algorithms are
	// selected. All ranks use the profile of rank 0, but Join fails on any rank that sets this field and cannot
	// read the file. The default is RINGO_PROFILE, which only rank 0 reads. Without either, the group uses
	// built-in costs, adjusted to its transport, link rate, round-trip time and the locations of its ranks.
	Profile string
	// RingOrder is the order of the ranks around the ring, a permutation of 0 to WorldSize-1. By
	// default the ring enters and leaves each host and rack once.
	RingOrder []int
	// SubChunk is the maximum size in bytes of one message of a pipelined collective. The default is 256 KiB. It
	// is 4 MiB if any rank of the group sets [Config.Device], and for transfers among the GPUs of a single host.
	// If the field is 0, ring algorithms may also raise the size to at most 1 MiB, if smaller messages would not
	// keep the link busy.
	SubChunk int
	// Depth is the number of sub-chunks (see SubChunk) in flight per connection. The default is 4. It is 2 if
	// SubChunk is set to more than 256 KiB, or if a host has more ranks than online CPUs. With RDMA, the default
	// is raised, to at most 32, until the data in flight keeps the link busy for a whole round trip. The same
	// applies on TCP to a large reduction that works within each zone or rack first.
	Depth int
	// Conns is the number of connections per peer, from 1 to 16. If it is 0, RINGO_CONNS applies. Without either,
	// the number depends on the transport:
	//
	//   - RDMA opens one connection for each NIC port of a rank. A call that sends less than 512 KiB to a peer
	//     uses only the first connection.
	//   - TCP begins with one connection. For messages of more than 16 KiB, it opens one on each network that
	//     RINGO_NETWORK lists, and adds more as long as they make the transfer faster.
	//
	// With TCP, a number that is set applies only to messages of more than 16 KiB. Smaller messages always use the
	// first connection.
	Conns int
	// RegisterThreshold decides how RDMA transfers a piece of a buffer that is not registered with the NIC. A
	// piece of at least this many bytes is registered for the transfer, and a smaller one is copied through memory
	// that is already registered. The default is 512 KiB. With -1, all pieces are copied.
	RegisterThreshold int
	// GPUPath selects how GPU buffers reach the network. The default is GPUDirectRDMA, which takes one of the
	// other paths if the transport cannot access GPU memory.
	GPUPath GPUPath
	// DisablePeerAccess makes the ranks of a host exchange GPU data through host memory instead of
	// NVLink or PCIe peer access. RINGO_P2P_DISABLE=1 and HostReduction imply it.
	DisablePeerAccess bool
}

// GPUPath specifies how GPU buffers reach the network. It does not affect results.
type GPUPath uint8

const (
	// GPUDirectRDMA lets the NIC access GPU memory and reduces on the GPU. If the transport cannot access GPU
	// memory, a collective falls back to another path. It uses HostStaging if it reduces at least 8 MiB, or
	// combines shared memory with the network, as when each host has several ranks. Otherwise it uses HostReduction.
	GPUDirectRDMA = GPUPath(job.GPUDirectRDMA)
	// HostStaging copies messages through host memory and reduces on the GPU.
	HostStaging = GPUPath(job.HostStaging)
	// HostReduction copies the buffer to the host, reduces on the CPU and copies the result back.
	// The other paths fall back to it if the GPU cannot reduce, as with a user-defined operator.
	HostReduction = GPUPath(job.HostReduction)
)

// String returns "direct", "staged" or "hosted".
func (p GPUPath) String() string { return job.GPUPath(p).String() }

const (
	defaultJoinTimeout = 2 * time.Minute
	maxStartDelay      = 5 * time.Second // see AutoRank
	defaultWarnAfter   = 30 * time.Second
	maxConns           = bootstrap.MaxConns
	maxTextLen         = 256 // bytes in a label or a version; the labels of all ranks share one value in the store
)

// complete returns a validated copy of c in which unset fields have their values from the
// environment, or else their defaults.
func (c Config) complete() (Config, error) {
	if err := c.fill(); err != nil {
		return c, errs.Invalidf("%w", err)
	}
	if err := c.validate(); err != nil {
		return c, errs.Invalidf("%w", err)
	}

	c.launch.Network = cmp.Or(selectedNetwork(c.Drivers), c.launch.Network)

	allowed, err := selectDrivers(c.Drivers, c.getenv("RINGO_TRANSPORT"))
	if err != nil {
		return c, err
	}
	c.beaconDrivers = c.selectBeaconDrivers(allowed)
	c.Drivers = allowed
	return c, c.setDefaultToken() // last, because it may create a file
}

// fill consults the sources of settings in order of precedence. Each sets only the fields that are
// still unset.
func (c *Config) fill() error {
	if err := c.readLauncher(); err != nil {
		return err
	}
	if err := c.readVariables(); err != nil {
		return err
	}
	if err := c.readProfile(); err != nil {
		return err
	}
	c.setDefaults()

	var err error
	c.algorithms, err = tuner.ParseSelection(c.Tuning.Algorithm)
	if err != nil && c.preference != nil {
		return fmt.Errorf("RINGO_ALGORITHM=%q: %w", c.Tuning.Algorithm, err)
	}
	return err
}

// readLauncher fills in the rank, the world size, the credentials and the store address.
func (c *Config) readLauncher() error {
	switch {
	case c.WorldSize < 0:
		return fmt.Errorf("Config.WorldSize is %d, want at least 1", c.WorldSize)
	case c.Rank == AutoRank && c.WorldSize == 0 && c.getenvUnscoped("RINGO_WORLD_SIZE") == "":
		return errors.New("Config.Rank is AutoRank but the number of workers is not set; set Config.WorldSize or RINGO_WORLD_SIZE")
	case c.Rank == AutoRank: // suits any world size
	case c.WorldSize == 0 && c.Rank != 0:
		return fmt.Errorf("Config.Rank is %d but Config.WorldSize is not set; "+
			"set both, or neither to use the launcher's values", c.Rank)
	case c.WorldSize > 0 && (c.Rank < 0 || c.Rank >= c.WorldSize):
		return fmt.Errorf("Config.Rank is %d, want 0 to %d", c.Rank, c.WorldSize-1)
	}

	group := launcher.Group{
		Name:           c.Name,
		Rank:           c.Rank,
		WorldSize:      c.WorldSize,
		HasStore:       c.Store != nil,
		HasCredentials: len(c.Token) > 0 || c.TLS != transport.TLSFiles{},
	}
	getenv := c.getenvUnscoped
	if c.Rank == AutoRank && c.WorldSize == 0 {
		getenv = launcher.WithAutoRank(getenv)
	}
	c.scope = group.Scope(getenv)

	var err error
	c.launch, err = group.Launch(getenv)
	if err != nil {
		return err
	}
	if c.WorldSize == 0 {
		c.Rank = c.launch.Rank
		c.WorldSize = c.launch.WorldSize
		c.auto.PerProcess = true
	}
	if c.WorldSize == 1 && !c.hasStore() { // even with AutoRank, because there is nobody to meet
		c.Rank = 0
	}
	return c.readCredentials()
}

func (c *Config) hasStore() bool { return c.Store != nil || c.launch.Store != "" }

// mayBeFirst reports whether this process is rank 0, or may become it.
func (c *Config) mayBeFirst() bool { return c.Rank == 0 || c.Rank == AutoRank }

// warnUnknownOnce limits the warnings about misspelled variables to once per process.
var warnUnknownOnce sync.Once

// readVariables fills in unset fields from the RINGO_* environment variables.
func (c *Config) readVariables() error {
	if c.Logger == nil { // first, because later steps log warnings
		logger, err := env.Logger(slog.Default())
		if err != nil {
			return err
		}
		c.Logger = logger
	}
	if c.underTest() { // see getenvUnscoped
		return nil
	}

	if err := c.readTimeouts(); err != nil {
		return err
	}
	if err := c.readSizes(); err != nil {
		return err
	}
	if err := c.readBool("RINGO_PLAINTEXT", &c.Plaintext); err != nil {
		return err
	}
	if err := c.readBool("RINGO_P2P_DISABLE", &c.Tuning.DisablePeerAccess); err != nil {
		return err
	}
	if err := c.readReductionOrder(); err != nil {
		return err
	}
	if err := c.readConns(); err != nil {
		return err
	}
	c.Label = cmp.Or(c.Label, c.getenv("RINGO_LABEL"))
	c.ProgramVersion = cmp.Or(c.ProgramVersion, c.getenv("RINGO_PROGRAM_VERSION"))
	c.readAlgorithm()
	c.readHint()
	if c.launch.Warning != "" {
		c.Logger.Warn(c.launch.Warning)
	}

	// Rank 0 warns on behalf of the job.
	if !c.mayBeFirst() {
		return nil
	}
	warnUnknownOnce.Do(func() {
		for _, warning := range env.Unknown(os.Environ()) {
			c.Logger.Warn(warning, cause.InvalidSetting.Attr())
		}
	})
	return nil
}

func (c *Config) readTimeouts() error {
	if err := readDuration("RINGO_JOIN_TIMEOUT", &c.JoinTimeout); err != nil {
		return err
	}
	if err := readDuration("RINGO_OP_TIMEOUT", &c.OpTimeout); err != nil {
		return err
	}
	return readDuration("RINGO_PEER_TIMEOUT", &c.PeerTimeout)
}

func (c *Config) readSizes() error {
	// RINGO_MIN_SIZE applies only to the launcher's group. This group has the launcher's ranks, but also a Name or
	// a Store. It may be the program's only group, so tell the user that the variable has no effect on it.
	missesMinSize := c.scope == env.Ranks && c.MinSize == 0 && c.getenvUnscoped("RINGO_MIN_SIZE") != ""
	if missesMinSize && c.mayBeFirst() {
		c.Logger.Info("RINGO_MIN_SIZE does not apply to a group with a Name or a Store; set Config.MinSize", "group", c.Name)
	}

	if err := c.readInt("RINGO_MIN_SIZE", &c.MinSize, 1); err != nil {
		return err
	}
	return c.readInt("RINGO_SPARES", &c.Spares, 0)
}

func (c *Config) readReductionOrder() error {
	text := c.getenv("RINGO_REDUCTION_ORDER")
	switch text {
	case "", AlgorithmOrder.String():
		return nil
	case RankOrder.String():
		if c.ReductionOrder == AlgorithmOrder { // the zero value counts as unset
			c.ReductionOrder = RankOrder
		}
		return nil
	default:
		return fmt.Errorf("RINGO_REDUCTION_ORDER=%q: want algorithm or rank", text)
	}
}

func (c *Config) readConns() error {
	text := c.getenv("RINGO_CONNS")
	if text == "" || c.Tuning.Conns != 0 {
		return nil
	}
	conns, err := strconv.Atoi(text)
	if err != nil || conns < 0 || conns > maxConns {
		return fmt.Errorf("RINGO_CONNS=%q: want 1 to %d, or 0 for the default", text, maxConns)
	}
	c.Tuning.Conns = conns
	return nil
}

func (c *Config) readAlgorithm() {
	text := c.getenv("RINGO_ALGORITHM")
	if text == "" || text == tuner.Auto || c.Tuning.Algorithm != "" {
		return
	}
	c.Tuning.Algorithm = text
	c.preference = new(preference)
}

// readHint only warns of a malformed hint, because the job can run without one.
func (c *Config) readHint() {
	text := c.getenv("RINGO_HINT")
	if text == "" || c.Hint != nil {
		return
	}
	var err error
	c.Hint, err = placement.ParseHint([]byte(text))
	if err != nil && c.mayBeFirst() {
		c.Logger.Warn("ignoring malformed RINGO_HINT", "cause", err, cause.InvalidSetting.Attr())
	}
}

// readProfile sets c.profile. Only rank 0 reads RINGO_PROFILE, so that other hosts do not need the file. With
// AutoRank, all workers read it.
func (c *Config) readProfile() error {
	setting := "Tuning.Profile"
	if c.Tuning.Profile == "" && c.mayBeFirst() {
		setting = "RINGO_PROFILE"
		c.Tuning.Profile = c.getenv("RINGO_PROFILE")
	}
	file := c.Tuning.Profile
	if file == "" {
		c.profile = calibration.Default()
		return nil
	}

	var err error
	c.profile, err = calibration.Load(file)
	if err != nil {
		return fmt.Errorf("%s=%q: %w", setting, file, err)
	}
	return nil
}

// readDuration sets *field from the named environment variable, unless it is already set.
func readDuration(name string, field *time.Duration) error {
	if *field != 0 {
		return nil
	}
	var err error
	*field, err = env.Duration(name)
	return err
}

// readInt sets *field from the named environment variable, unless it is already set.
func (c *Config) readInt(name string, field *int, least int) error {
	text := c.getenv(name)
	if text == "" || *field != 0 {
		return nil
	}
	value, err := strconv.Atoi(text)
	if err != nil || value < least {
		return fmt.Errorf("%s=%q: want an integer of at least %d", name, text, least)
	}
	*field = value
	return nil
}

// readBool sets *field from the named environment variable, unless it is already true.
func (c *Config) readBool(name string, field *bool) error {
	text := c.getenv(name)
	if text == "" || *field {
		return nil
	}
	value, err := strconv.ParseBool(text)
	if err != nil {
		return fmt.Errorf("%s=%q: want true or false", name, text)
	}
	*field = value
	return nil
}

// setDefaults leaves Tuning.Depth and Tuning.RingOrder unset. Their defaults depend on the placement
// of the ranks, so package bootstrap derives them.
func (c *Config) setDefaults() {
	c.Name = cmp.Or(c.Name, launcher.DefaultName)
	c.auto.StartSize = c.MinSize // before its default, which must not let a job start with one worker
	c.MinSize = cmp.Or(c.MinSize, 1)
	c.JoinTimeout = cmp.Or(c.JoinTimeout, defaultJoinTimeout)
	c.WarnAfter = cmp.Or(c.WarnAfter, defaultWarnAfter)
	c.PeerTimeout = cmp.Or(c.PeerTimeout, transport.DefaultPeerTimeout)

	c.auto.StartDelay = maxStartDelay
	if c.JoinTimeout > 0 {
		c.auto.StartDelay = min(maxStartDelay, c.JoinTimeout/2)
	}

	t := &c.Tuning
	t.Algorithm = cmp.Or(t.Algorithm, tuner.Auto)
	t.RingOrder = slices.Clone(t.RingOrder) // the caller may reuse its slice
}

func (c *Config) validate() error {
	size := c.WorldSize - c.Spares
	reorderingAlgorithm := c.algorithms.Reordering()
	needsRankOrder := c.ReductionOrder == RankOrder && size > 2 // two inputs can be grouped in only one way

	if err := c.validateAutoRank(); err != nil {
		return err
	}
	if err := checkText("Label (RINGO_LABEL)", c.Label); err != nil {
		return err
	}
	if err := checkText("ProgramVersion (RINGO_PROGRAM_VERSION)", c.ProgramVersion); err != nil {
		return err
	}

	switch {
	case c.Tuning.Conns < 0 || c.Tuning.Conns > maxConns:
		return fmt.Errorf("Tuning.Conns is %d, want 1 to %d, or 0 for the default", c.Tuning.Conns, maxConns)
	case c.ReductionOrder > RankOrder:
		return fmt.Errorf("Config.ReductionOrder is %d, want AlgorithmOrder or RankOrder", c.ReductionOrder)
	case needsRankOrder && reorderingAlgorithm != "" && c.preference != nil:
		return fmt.Errorf("RINGO_ALGORITHM=%q: algorithm %q cannot reduce in rank order, which this job requires; "+
			"unset the variable, or choose one such as pairwise", c.Tuning.Algorithm, reorderingAlgorithm)
	case needsRankOrder && reorderingAlgorithm != "":
		return fmt.Errorf("algorithm %q cannot reduce in rank order; set ReductionOrder to AlgorithmOrder", reorderingAlgorithm)
	case c.WorldSize > 1 && !c.hasStore():
		return fmt.Errorf("world size is %d but no rendezvous store is configured; set Config.Store or RINGO_STORE", c.WorldSize)
	case c.Spares < 0 || size < 1:
		return fmt.Errorf("the number of spares (RINGO_SPARES) is %d, want 0 to %d; the world size of %d includes them",
			c.Spares, c.WorldSize-1, c.WorldSize)
	case c.MinSize < 1 || c.MinSize > size:
		return fmt.Errorf("MinSize (RINGO_MIN_SIZE) is %d, want 1 to the world size of %d, not counting spares", c.MinSize, size)
	case c.PeerTimeout < 0:
		return errors.New("the peer timeout cannot be disabled with a negative PeerTimeout or RINGO_PEER_TIMEOUT=none; " +
			"use a duration such as 10s")
	}

	if c.Tuning.RingOrder != nil {
		if err := schedule.CheckOrder(c.Tuning.RingOrder, size); err != nil {
			return fmt.Errorf("ring order: %w", err)
		}
	}
	engine := c.pipeline()
	_, err := engine.Validate(engine.PoolLimit(poolLimit))
	return err
}

// validateAutoRank rejects the settings that need the ranks to be known before Join.
func (c *Config) validateAutoRank() error {
	switch {
	case c.Rank != AutoRank:
		return nil
	case c.Tuning.RingOrder != nil:
		return errors.New("Tuning.RingOrder lists ranks, but with RINGO_RANK=auto (AutoRank) any worker may get any rank; " +
			"leave it nil, and set RINGO_PLACE to order the ring by location")
	case c.Store == nil:
		return c.launch.CheckSharedStore()
	}
	return nil
}

// checkText validates a setting that other ranks receive as text. They may print it, so it must not be able to
// break a line or control a terminal.
func checkText(setting, text string) error {
	isUnprintable := func(r rune) bool { return !unicode.IsGraphic(r) }

	switch {
	case len(text) > maxTextLen:
		return fmt.Errorf("%s has %d bytes, want at most %d; use a shorter name", setting, len(text), maxTextLen)
	case !utf8.ValidString(text) || strings.ContainsFunc(text, isUnprintable):
		return fmt.Errorf("%s is %q, want printable UTF-8; remove the characters that are shown as escapes", setting, text)
	}
	return nil
}

// membership returns the part of c that is needed to find the other ranks.
func (c *Config) membership() membership.Config {
	return membership.Config{
		Store:       c.Store,
		Launch:      launcher.Launch{Rank: c.Rank, WorldSize: c.WorldSize, Job: c.launch.Job},
		Auto:        c.auto,
		StoreLaunch: c.launch,
		Name:        c.Name,
		Spares:      c.Spares,
		PeerTimeout: c.PeerTimeout,
		Log:         c.Logger,
	}
}

// bootstrap returns the part of c that is needed to connect the ranks.
func (c *Config) bootstrap() bootstrap.Config {
	return bootstrap.Config{
		Config: health.Config{
			Name:        c.Name,
			OnTimeout:   c.notifier.timedOut,
			Related:     new(health.Related),
			PeerTimeout: c.PeerTimeout,
			OpTimeout:   c.OpTimeout,
			WarnAfter:   c.WarnAfter,
			Logger:      c.Logger,
		},
		Drivers:       c.Drivers,
		BeaconDrivers: c.beaconDrivers,
		Device:        c.Device,
		Token:         c.Token,
		TLS:           c.launch.TLS,
		Plaintext:     c.Plaintext,
		Location:      c.location,
		Label:         c.Label,
		Settings:      c.sharedSettings(),
		Pipeline:      c.pipeline(),
		Profile:       c.profile,
		RingOrder:     c.Tuning.RingOrder,
		Conns:         c.Tuning.Conns,
		MinSize:       c.MinSize,
		PoolLimit:     poolLimit,
		OnlineCPUs:    testhook.OnlineCPUs(c.hookHolder),
		ReportsLoss:   testhook.ReportsLoss(c.hookHolder),
	}
}

// sharedSettings returns "name=value" lines that must be the same on all ranks. The names appear in
// the error if they are not.
func (c *Config) sharedSettings() string {
	// Ranks must also agree on where the algorithm was set. A call that cannot use the algorithm fails if it comes
	// from Tuning.Algorithm, but runs with another one if it comes from the variable.
	algorithm := c.Tuning.Algorithm
	if c.preference != nil {
		algorithm += " from RINGO_ALGORITHM"
	}

	// The quotes tell a program without a version from one whose version is "none".
	programVersion := "none"
	if c.ProgramVersion != "" {
		programVersion = strconv.Quote(c.ProgramVersion)
	}

	// An error names only the first difference. A new version of the program may explain the others, so it is first.
	return strings.Join([]string{
		"program version=" + programVersion,
		"library version=" + linkedVersion(),
		"algorithm=" + algorithm,
		"reduction order=" + c.ReductionOrder.String(),
		"sub-chunk size=" + strconv.Itoa(c.Tuning.SubChunk),
		"depth=" + strconv.Itoa(c.Tuning.Depth),
		"connections per peer (RINGO_CONNS)=" + strconv.Itoa(c.Tuning.Conns),
	}, "\n")
}

// pipeline returns the part of c that is needed to run collectives. Coarse depends on the other ranks,
// which are not known yet, so package bootstrap sets it.
func (c *Config) pipeline() pipeline.Config {
	return pipeline.Config{
		WorldSize:         c.WorldSize,
		SubChunk:          c.Tuning.SubChunk,
		Coarse:            c.Device != nil,
		Depth:             c.Tuning.Depth,
		RegisterThreshold: c.Tuning.RegisterThreshold,
		GPUPath:           job.GPUPath(c.Tuning.GPUPath),
		DisablePeerAccess: c.Tuning.DisablePeerAccess,
		Logger:            c.Logger,
	}
}
