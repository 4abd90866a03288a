package transporttest

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Config describes the transport under test. Only Open is required.
type Config struct {
	// Open returns the transports of a new job, indexed by rank. All jobs must use the same
	// configuration and token. Open should skip the test if the transport is unavailable on this
	// host. The suite closes the transports.
	Open func(t testing.TB, ranks int) []transport.Transport
	// Kill simulates a crash of tr's rank, without a graceful close. Afterward the suite only
	// closes tr. If Kill is nil, the checks that need it are skipped.
	Kill func(tr transport.Transport) error
	// PeerTimeout is the Identity.PeerTimeout that Open passes. Zero means 10 s.
	PeerTimeout time.Duration
	// Alloc allocates n bytes of the given kind. If it fails, the subtests for that kind are
	// skipped. The default is DefaultAlloc.
	Alloc func(kind mem.Kind, n int) (m mem.Memory, free func() error, err error)
	// Bytes returns a host-accessible view of memory from Alloc. The default, Memory.Bytes, does
	// not work for device memory.
	Bytes func(m mem.Memory) []byte
	// Encrypted skips the rule SteadyStateAllocs, because crypto/tls allocates when it reads.
	Encrypted bool
}

// ForDriver returns a Config that tests the transports of d, which must have a method Kill().
func ForDriver(d transport.Driver) Config {
	job := rand.Uint64() // avoids collisions with other tests of the same driver
	open := func(t testing.TB, ranks int) []transport.Transport {
		job++
		var transports []transport.Transport
		for rank := range ranks {
			id := transport.Identity{Job: job, Token: []byte("token"), Rank: rank, WorldSize: ranks}
			tr, err := d.Open(t.Context(), id)
			if err != nil {
				t.Fatal(err)
			}
			transports = append(transports, tr)
		}
		return transports
	}

	kill := func(tr transport.Transport) error {
		killable, ok := tr.(interface{ Kill() })
		if !ok {
			return fmt.Errorf("%T has no method Kill(); add one, or replace Config.Kill", tr)
		}
		killable.Kill()
		return nil
	}
	return Config{Open: open, Kill: kill}
}

// testTimeout ends operations that hang; they should take milliseconds.
var testTimeout = testenv.TimeLimit(10 * time.Second)

// subtest verifies one rule of the contract in the package comment of transport. The rules are
// numbered in the order of memoryTests, hostTests and "Memory", which TestContract verifies.
type subtest struct {
	name  string
	check func(*fixture)
}

// memoryTests run for every supported kind of memory.
var memoryTests = []subtest{
	{"Order", checkOrder},
	{"TagEcho", checkTagEcho},
	{"ZeroLength", checkZeroLength},
	{"MaxMessage", checkMaxMessage},
	{"SubRange", checkSubRange},
}

// hostTests run for host memory only.
var hostTests = []subtest{
	{"ShorterSend", checkShorterSend},
	{"Truncated", checkTruncated},
	{"SendFirst", checkSendFirst},
	{"RecvFirst", checkRecvFirst},
	{"Duplex", checkDuplex},
	{"ManyInFlight", checkManyInFlight},
	{"BufferOwnership", checkBufferOwnership},
	{"QueueFull", checkQueueFull},
	{"InvalidRange", checkInvalidRange},
	{"RegionInUse", checkRegionInUse},
	{"PollNeverBlocks", checkPollNeverBlocks},
	{"WaitWakes", checkWaitWakes},
	{"WaitSleeps", checkWaitSleeps},
	{"WaitCancel", checkWaitCancel},
	{"Wake", checkWake},
	{"CloseUnblocks", checkCloseUnblocks},
	{"CloseDelivers", checkCloseDelivers},
	{"PeerDeath", checkPeerDeath},
	{"Independent", checkIndependent},
	{"AcceptCancel", checkAcceptCancel},
	{"Groups", checkGroups},
	{"DialRefused", checkDialRefused},
	{"Unauthorized", checkUnauthorized},
	{"OneOwner", checkOneOwner},
	{"NoLeak", checkNoLeak},
	{"SteadyStateAllocs", checkSteadyStateAllocs},
	{"Immediate", checkImmediate},
	{"Flush", checkFlush},
	{"Ahead", checkAhead},
	{"AheadMismatch", checkAheadMismatch},
	{"Overlap", checkOverlap},
}

// kinds lists every mem.Kind.
var kinds = []mem.Kind{mem.Host, mem.Pinned, mem.OnDevice}

func (c Config) withDefaults() Config {
	if c.PeerTimeout == 0 {
		c.PeerTimeout = 10 * time.Second
	}
	if c.Alloc == nil {
		c.Alloc = DefaultAlloc
	}
	if c.Bytes == nil {
		c.Bytes = mem.Memory.Bytes
	}
	return c
}

// Run verifies the transport contract, with one subtest per rule.
func Run(t *testing.T, cfg Config) {
	cfg = cfg.withDefaults()
	runAll(t, cfg, mem.Host, memoryTests)
	runAll(t, cfg, mem.Host, hostTests)
	t.Run("Memory", func(t *testing.T) {
		for _, kind := range kinds {
			t.Run(kind.String(), func(t *testing.T) { runMemory(t, cfg, kind) })
		}
	})
}

func runAll(t *testing.T, cfg Config, kind mem.Kind, tests []subtest) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.check(newFixture(t, cfg, kind))
		})
	}
}

// runMemory tests rule 37 (Memory): memoryTests pass if the transport supports kind, and otherwise
// Register rejects it.
func runMemory(t *testing.T, cfg Config, kind mem.Kind) {
	m, free, err := cfg.Alloc(kind, 4096)
	if err != nil {
		skipKind(t, kind, err)
	}
	defer free()

	f := newFixture(t, cfg, kind)
	tr := f.open(1)[0].tr
	if tr.Caps().Supports(kind) {
		if kind != mem.Host { // Run has already covered host memory
			runAll(t, cfg, kind, memoryTests)
		}
		return
	}

	reg, err := tr.Register(m)
	if err == nil {
		reg.Close()
		t.Fatalf("Register accepted %v memory, which is not in Caps.Kinds", kind)
	}
	f.wantError(err, transport.ErrNotSupported)
}

// skipKind ends a subtest for which Config.Alloc has failed with err.
func skipKind(t testing.TB, kind mem.Kind, err error) {
	t.Helper()
	if kind == mem.Pinned {
		testenv.Missing(t, "mlock", err)
	}
	t.Skipf("cannot allocate %v memory: %v", kind, err)
}
