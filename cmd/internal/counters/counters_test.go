package counters

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/Mellanox/rdmamap"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/net/topo"
)

func write(t *testing.T, path, text string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
}

// TestRDMA reads a fake sysfs tree before and after its counters change.
func TestRDMA(t *testing.T) {
	realDir := rdmamap.RdmaClassDir
	t.Cleanup(func() { rdmamap.RdmaClassDir = realDir })
	rdmamap.RdmaClassDir = t.TempDir()
	port := filepath.Join(rdmamap.RdmaClassDir, "mlx5_0/ports/2")
	ports := []topo.Port{{Device: "mlx5_0", Number: 2}, {Device: "gone", Number: 1}}

	write(t, port+"/hw_counters/out_of_sequence", "4294967290\n") // about to wrap at 32 bits
	write(t, port+"/hw_counters/np_cnp_sent", "7\n")
	write(t, port+"/counters/port_xmit_data", "1000\n")
	before := RDMA(ports)
	assert.Empty(t, RDMA(ports).Since(before))

	write(t, port+"/hw_counters/out_of_sequence", "4\n")        // 6 up to the wraparound, and 4 after it
	write(t, port+"/hw_counters/local_ack_timeout_err", "12\n") // absent from the first snapshot
	write(t, port+"/counters/port_xmit_data", "2000\n")         // traffic, which Since omits
	write(t, port+"/hw_counters/np_cnp_sent", "8\n")
	assert.Equal(t, []bench.NetworkCounter{
		{Device: "mlx5_0:2", Name: "out_of_sequence", Meaning: "packets received out of sequence", Count: 10},
		{Device: "mlx5_0:2", Name: "np_cnp_sent", Meaning: "congestion notifications (CNPs) sent", Count: 1},
	}, RDMA(ports).Since(before))

	// Without a baseline, the new counter appears too, and it is the most severe.
	all := RDMA(ports).Since(nil)
	require.Len(t, all, 3)
	assert.Equal(t, "local_ack_timeout_err", all[0].Name)
}

// TestTCP parses fake /proc/net/snmp and /proc/net/netstat files.
func TestTCP(t *testing.T) {
	dir := t.TempDir()
	write(t, dir+"/snmp", "Ip: Forwarding InDiscards\nIp: 1 0\nTcp: RetransSegs InErrs\nTcp: 50 2\n")
	write(t, dir+"/netstat", "TcpExt: TCPTimeouts TCPFastRetrans\nTcpExt: 3 4\nIpExt: InCEPkts\nIpExt: 0\n")

	changed := tcp(dir).Since(nil)
	counts := map[string]uint64{}
	for _, c := range changed {
		assert.Equal(t, "TCP", c.Device)
		counts[c.Name] = c.Count
	}
	assert.Equal(t, map[string]uint64{"TCPTimeouts": 3, "TCPFastRetrans": 4, "InErrs": 2}, counts)
}

// TestInterface uses devices that do not exist on the test host.
func TestInterface(t *testing.T) {
	assert.Equal(t, "eth7", Interface(topo.Port{Device: "mlx5_0", Number: 1, NetDevice: "eth7", Ethernet: true}))
	assert.Empty(t, Interface(topo.Port{Device: "none", Number: 1, Ethernet: true}))
}
