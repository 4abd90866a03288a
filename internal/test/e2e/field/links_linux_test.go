package field

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A blackHole is a scenario in which one of three hosts stops receiving the long packets of one network.
type blackHole struct {
	name     string
	networks int
	mtu      int

	badNetwork int
	longest    int // in bytes, of the packets that still arrive

	inSubgroup bool
	opTimeout  time.Duration

	net  *testhosts.Network
	lans []testhosts.LAN
	job  *harness.Job
}

// badHost is the index of the host behind a blackHole, and also the rank that runs there.
const badHost = 2

// TestShrinkAroundBlackHole checks that one call of Shrink gets rid of a link that loses long packets. A job with
// another network keeps all ranks, and any other job loses only the bad host. The scenarios run at the same
// time, since each waits for the peer timeout.
func TestShrinkAroundBlackHole(t *testing.T) {
	testenv.Long(t)
	t.Parallel()

	holes := []*blackHole{
		{name: "first network", networks: 2, mtu: 1500, badNetwork: 0, longest: 1400},
		{name: "jumbo frames on the third network", networks: 3, mtu: 9000, badNetwork: 2, longest: 8000},
		{name: "jumbo frames on the only network", networks: 1, mtu: 9000, longest: 8000},
		{name: "largest MTU", networks: 1, mtu: 65535, longest: 65000},
		{name: "subgroup", networks: 2, mtu: 1500, badNetwork: 1, longest: 1400, inSubgroup: true},
		{name: "timeout", networks: 2, mtu: 1500, badNetwork: 1, longest: 1400, opTimeout: 10 * time.Second},
	}
	for _, hole := range holes {
		hole.start(t)
	}
	for _, hole := range holes {
		expect(t, 30*time.Second, harness.Stepped, hole.job.Ranks...)
	}

	for _, hole := range holes {
		match := testhosts.PacketsAbove(hole.lans[hole.badNetwork], hole.longest)
		require.NoError(t, hole.net.Drop(nil, hole.net.Hosts[badHost:], match))
	}
	for _, hole := range holes {
		t.Run(hole.name, hole.check)
	}
}

// start creates the hosts and starts a rank on each.
func (b *blackHole) start(t *testing.T) {
	b.lans = []testhosts.LAN{
		{Name: "eth0", Subnet: "10.99.0", MTU: b.mtu},
		{Name: "eth1", Subnet: "10.98.0", MTU: b.mtu},
		{Name: "eth2", Subnet: "10.97.0", MTU: b.mtu},
	}[:b.networks]
	var names []string
	for _, lan := range b.lans {
		names = append(names, lan.Name)
	}
	b.net = testhosts.New(t, 3, b.lans...)

	plan := harness.Plan{
		Steps:       harness.Endless,
		Elements:    []int{500_000},
		Pause:       200 * time.Millisecond,
		Shrink:      true,
		InSubgroup:  b.inSubgroup,
		OpTimeout:   b.opTimeout,
		PeerTimeout: idleOrBusy(6*time.Second, 10*time.Second),
	}
	if b.opTimeout > 0 { // it must expire before the transport reports the stall
		plan.PeerTimeout = 3 * b.opTimeout / 2
	}
	b.job = harness.NewTestJob(t, b.name, plan, b.net.Hosts...)
	b.job.Master = b.net.Hosts[0].Addresses[0]
	b.job.Env = []string{"RINGO_NETWORK=" + strings.Join(names, ",")}
	start(t, b.job)
}

// check waits for the job to recover and to finish.
func (b *blackHole) check(t *testing.T) {
	badAddress := b.net.Hosts[badHost].Addresses[b.badNetwork]
	failure := expect(t, 30*time.Second, harness.Failed, b.job.Ranks[0])[0]
	if b.opTimeout == 0 {
		assert.Contains(t, failure.Text, badAddress)
	}

	survivors := b.job.Ranks
	if b.networks == 1 {
		survivors = b.job.Except(badHost)
		evicted := expect(t, 30*time.Second, harness.Evicted, b.job.Ranks[badHost])[0]
		assert.Contains(t, evicted.Text, badAddress)
	} else {
		isWarning := func(line string) bool { return strings.Contains(line, "falling back to the other networks") }
		warning, err := b.job.Ranks[0].WaitForLine(withTimeout(t, 30*time.Second), isWarning)
		require.NoError(t, err)
		assert.Contains(t, warning, badAddress)
	}
	for _, shrunk := range expect(t, 30*time.Second, harness.Shrunk, survivors...) {
		assert.Len(t, shrunk.Members, len(survivors))
	}

	// A connection adds its further sockets during its first steps, so a single step would prove nothing.
	const steps = 3
	shrunkAt := survivors[0].Events(harness.Shrunk)[0].Time
	isLater := func(e harness.Event) bool { return e.Time.After(shrunkAt) }
	_, err := survivors[0].WaitForFunc(withTimeout(t, 30*time.Second), func(harness.Event) bool {
		stepped := survivors[0].Events(harness.Stepped)
		first := slices.IndexFunc(stepped, isLater)
		return first >= 0 && len(stepped)-first >= steps
	})
	require.NoError(t, err)

	b.job.Stop()
	expect(t, 30*time.Second, harness.Done, survivors...)
	assert.Len(t, survivors[0].Events(harness.Shrunk), 1)
}

// TestOutOfPorts checks that a rank that has no ephemeral port left blames itself, and not the peer that it dials.
func TestOutOfPorts(t *testing.T) {
	h := newHosts(t, 2)
	j := harness.NewTestJob(t, "job", harness.Plan{}, h...)
	require.NoError(t, j.Start(0))

	// Rank 0 needs a port to reach the store, and has done so once it reports that it is waiting.
	isWaiting := func(line string) bool { return strings.Contains(line, "waiting for ranks") }
	_, err := j.Ranks[0].WaitForLine(withTimeout(t, 20*time.Second), isWaiting)
	require.NoError(t, err)

	const reserveAll = "echo 1024-65535 >/proc/sys/net/ipv4/ip_local_reserved_ports"
	require.NoError(t, h[0].Run("", "sh", "-c", reserveAll))
	require.NoError(t, j.Start(1))

	for _, failure := range expectFailure(t, 20*time.Second, []int{0}, j.Ranks...) {
		assert.Contains(t, failure.Text, "out of ephemeral ports")
	}
}
