package field

import (
	"fmt"
	"os/exec"
	"path/filepath"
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

const differentKey = "different job token or user key (set RINGO_TOKEN"

// TestOtherUserCannotJoin tries to join running single-host jobs that have no Ringo settings.
func TestOtherUserCannotJoin(t *testing.T) {
	h := newHosts(t, 1)[0]
	homes := map[string]string{"home": t.TempDir(), "no home": "", "read-only home": "/proc"}
	asNobody := harness.Override{Wrapper: []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}}

	strangers := map[*harness.Job]*harness.Rank{}
	for name, home := range homes {
		j := harness.NewTestJob(t, name, endless, h, h)
		j.Port = harness.Port + len(strangers)
		j.Env = []string{"HOME=" + home}
		start(t, j)
		expect(t, 20*time.Second, harness.Stepped, j.Ranks...)

		stranger, err := j.StartExtra(2, h, asNobody)
		require.NoError(t, err)
		strangers[j] = stranger
	}

	for j, stranger := range strangers {
		failure := expect(t, 20*time.Second, harness.Failed, stranger)[0]
		assert.Contains(t, failure.Text, differentKey, j.Name)
		j.Stop()
		expectDone(t, 20*time.Second, j)
	}
}

// TestSeparateHomes starts a rank whose host has another user key. Both sides must print the fix, and the
// job must still start once the rank has the right key.
func TestSeparateHomes(t *testing.T) {
	h := newHosts(t, 2)
	j := harness.NewTestJob(t, "job", harness.Plan{}, h...)
	require.NoError(t, j.Start(0))
	require.NoError(t, j.StartWith(1, harness.Override{Env: []string{"HOME=" + t.TempDir()}}))

	failure := expect(t, 20*time.Second, harness.Failed, j.Ranks[1])[0]
	assert.Contains(t, failure.Text, differentKey)
	_, err := j.Ranks[0].WaitForLine(withTimeout(t, 20*time.Second), func(line string) bool {
		return strings.Contains(line, differentKey)
	})
	require.NoError(t, err)

	require.NoError(t, j.Start(1))
	expectDone(t, 20*time.Second, j)
}

// TestToolsFindUserKey runs a standalone store, a job on two hosts and ringo status without a token.
func TestToolsFindUserKey(t *testing.T) {
	h := newHosts(t, 2)
	ringo, err := testenv.Build(t.TempDir(), "../../../../cmd/ringo")
	require.NoError(t, err)
	home := t.TempDir()
	address := fmt.Sprint(h[0].Addresses[0], ":", harness.Port)

	// The store and the ranks race to create the key.
	serve := exec.Command(ringo, "store", "--listen", address)
	serve.Env = []string{"HOME=" + home}
	_, err = h[0].Launch("store", serve)
	require.NoError(t, err)
	j := harness.NewTestJob(t, "job", endless, h[0], h[1], h[0], h[1])
	j.RunID = "run"
	j.Store = "ringo://" + address
	j.Env = []string{"HOME=" + home}
	start(t, j)
	expect(t, 20*time.Second, harness.Stepped, j.Ranks...)
	assert.FileExists(t, filepath.Join(home, ".ringo.key"))

	// The command finds a rank on its host, and uses that rank's home directory instead of its own.
	query := exec.Command(ringo, "status", "--timeout=1m")
	query.Env = []string{"HOME=" + t.TempDir()}
	status, err := h[1].Launch("status", query)
	require.NoError(t, err)
	_, err = status.Wait(withTimeout(t, time.Minute))
	require.NoError(t, err)
	assert.Contains(t, status.Output(), "Diagnosis:")

	j.Stop()
	expectDone(t, 20*time.Second, j)
}

// listeningAddrs returns the IP addresses of the TCP sockets that listen on h.
func listeningAddrs(t *testing.T, h *testhosts.Host) []string {
	ss, err := h.Launch("ss", exec.Command("ss", "--no-header", "--listening", "--tcp", "--numeric"))
	require.NoError(t, err)
	_, err = ss.Wait(t.Context())
	require.NoError(t, err)

	var addrs []string
	lines, _ := ss.Lines()
	for _, line := range lines {
		const localColumn = 3
		local := strings.Fields(line)[localColumn]
		ip := local[:strings.LastIndexByte(local, ':')]
		if !strings.HasSuffix(ip, "%eth0") { // its IPv6 link-local address
			addrs = append(addrs, ip)
		}
	}
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// TestListeningAddresses checks where the store and the transports of rank 0's host listen.
func TestListeningAddresses(t *testing.T) {
	const other, selected, loopback = "10.98.0.1", "10.99.0.1", "127.0.0.1"
	h := newHosts(t, 2, testhosts.LAN{Name: "other0", Subnet: "10.98.0"}, testhosts.Ethernet)
	tests := map[string]struct {
		store, setting string
		want           []string
	}{
		"default":          {want: []string{"*"}},
		"interface":        {setting: "RINGO_NETWORK=eth0", want: []string{selected, loopback}},
		"subnet":           {setting: "RINGO_NETWORK=10.99.0.0/24", want: []string{selected, loopback}},
		"list":             {setting: "RINGO_NETWORK=eth0,10.98.0.0/24", want: []string{other, selected, loopback}},
		"directory":        {setting: "RINGO_NETWORK=eth0", store: fileStore(t), want: []string{selected, loopback}},
		"store on another": {setting: "RINGO_NETWORK=eth0", store: "tcp://" + other + ":29000", want: []string{other, selected, loopback}},
	}
	check := func(j *harness.Job, want []string) {
		expect(t, 20*time.Second, harness.Stepped, j.Ranks...)
		got := listeningAddrs(t, h[0])
		if slices.Equal(got, []string{"0.0.0.0"}) { // a host without IPv6
			got = []string{"*"}
		}
		assert.Equal(t, want, got, j.Name)
		j.Stop()
		expectDone(t, 20*time.Second, j)
		expectExit(t, j.Ranks...)
	}

	for name, test := range tests {
		j := harness.NewTestJob(t, name, endless, h[0], h[0], h[1])
		j.Store = test.store
		j.Env = strings.Fields(test.setting)
		start(t, j)
		check(j, test.want)
	}

	j := harness.NewTestJob(t, "single host", endless, h[0], h[0])
	j.Env = []string{"LOCAL_WORLD_SIZE=2", "RINGO_TRANSPORT=tcp"}
	for rank := range j.Ranks {
		require.NoError(t, j.StartWith(rank, harness.Override{Env: []string{fmt.Sprint("LOCAL_RANK=", rank)}}))
	}
	check(j, []string{loopback})
}
