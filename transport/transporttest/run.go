package transporttest

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Config says how to make the transports under test. Only Open is mandatory.
type Config struct {
	// Open makes the transports of a new job: element i is rank i's. All jobs have the
	// same configuration and token. It skips the test where the machine lacks what they
	// take. The suite closes them.
	Open func(t testing.TB, ranks int) []transport.Transport
	// Kill ends tr as a crash of its rank would, without a word to the peers.
	// Nil skips what needs it. The suite does not use tr afterwards, but closes
	// it.
	Kill func(tr transport.Transport) error
	// PeerTimeout is the Identity.PeerTimeout that Open passes. Zero means 10 s.
	PeerTimeout time.Duration
	// Alloc makes n bytes of memory of a kind, and says how to free it. Its error
	// skips what needs the kind. Nil means DefaultAlloc.
	Alloc func(kind mem.Kind, n int) (m mem.Memory, free func() error, err error)
	// Bytes is what the host sees of memory that Alloc made. Nil means Memory.Bytes, which
	// will not do for a device's.
	Bytes func(m mem.Memory) []byte
}

// ForDriver tests what d opens, which has a method Kill besides.
func ForDriver(d transport.Driver) Config {
	job := rand.Uint64() // others may test the same driver in this process
	open := func(t testing.TB, ranks int) []transport.Transport {
		job++
		var trs []transport.Transport
		for rank := range ranks {
			tr, err := d.Open(t.Context(), transport.Identity{Job: job, Token: []byte("token"), Rank: rank, WorldSize: ranks})
			if err != nil {
				t.Fatal(err)
			}
			trs = append(trs, tr)
		}
		return trs
	}
	kill := func(tr transport.Transport) error {
		tr.(interface{ Kill() }).Kill()
		return nil
	}
	return Config{Open: open, Kill: kill}
}

// testTimeout is how long the suite waits for what should happen at once.
const testTimeout = 10 * time.Second

// subtest is one sentence of the contract.
type subtest struct {
	name  string
	check func(*fixture)
}

// memoryTests hold for every kind of memory.
var memoryTests = []subtest{
	{"Order", checkOrder},
	{"TagEcho", checkTagEcho},
	{"ZeroLength", checkZeroLength},
	{"MaxMessage", checkMaxMessage},
	{"SubRange", checkSubRange},
}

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
	{"Lanes", checkLanes},
	{"AcceptCancel", checkAcceptCancel},
	{"Groups", checkGroups},
	{"DialRefused", checkDialRefused},
	{"Strangers", checkUnauthorized},
	{"OneOwner", checkOneOwner},
	{"NoLeak", checkNoLeak},
	{"SteadyStateAllocs", checkSteadyStateAllocs},
}

// kinds are all there are.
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

// Run checks each sentence of the contract in a subtest of its own.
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
	for _, s := range tests {
		t.Run(s.name, func(t *testing.T) { s.check(newFixture(t, cfg, kind)) })
	}
}

// runMemory runs the first five on memory of a kind that the transport takes,
// and checks that it refuses one that it does not.
func runMemory(t *testing.T, cfg Config, kind mem.Kind) {
	m, free, err := cfg.Alloc(kind, 4096)
	if err != nil {
		t.Skipf("there is no %v memory: %v", kind, err)
	}
	defer free()
	r := newFixture(t, cfg, kind)
	tr := r.open(1)[0].tr
	if tr.Caps().Supports(kind) {
		if kind != mem.Host { // the subtests above were on host memory
			runAll(t, cfg, kind, memoryTests)
		}
		return
	}
	reg, err := tr.Register(m)
	if err == nil {
		reg.Close()
		t.Fatalf("Register took %v memory, which Caps lacks", kind)
	}
	r.wantError(err, transport.ErrNotSupported)
}
