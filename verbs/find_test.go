package verbs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// sysfs creates a fake sysfs tree and returns its root. Paths are relative to class/infiniband
// unless they start with "devices/".
func sysfs(t *testing.T, files map[string]string) string {
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, "class/infiniband", name)
		if strings.HasPrefix(name, "devices/") {
			path = filepath.Join(root, name)
		}
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(content+"\n"), 0o644))
	}
	return root
}

// roce adds an Ethernet port to files. Each element of gids is a GID and its type.
func roce(files map[string]string, port, state string, gids ...[2]string) {
	files[port+"/link_layer"], files[port+"/state"] = "Ethernet", state
	for i, g := range gids {
		n := string(rune('0' + i))
		files[port+"/gids/"+n], files[port+"/gid_attrs/types/"+n], files[port+"/gid_attrs/ndevs/"+n] = g[0], g[1], "eth0"
	}
}

const (
	local = "fe80:0000:0000:0000:0000:00ff:fe00:0001"
	v4    = "0000:0000:0000:0000:0000:ffff:0a09:0001"
	v6    = "2001:0db8:0000:0000:0000:0000:0000:0001"
)

func TestFind(t *testing.T) {
	files := map[string]string{
		"mlx5_2/device/numa_node":   "1",
		"mlx5_2/ports/1/link_layer": "InfiniBand",
		"mlx5_2/ports/1/state":      "4: ACTIVE",
	}
	roce(files, "mlx5_0/ports/1", "1: DOWN", [2]string{v4, "RoCE v2"})
	roce(files, "mlx5_1/ports/1", "4: ACTIVE",
		[2]string{local, "RoCE v2"}, [2]string{v4, "IB/RoCE v1"}, [2]string{v6, "RoCE v2"}, [2]string{v4, "RoCE v2"})
	roce(files, "mlx5_10/ports/1", "4: ACTIVE", [2]string{local, "RoCE v2"})
	ports, err := find(sysfs(t, files), allCPUs)
	if err != nil || len(ports) != 4 {
		t.Fatalf("got %+v, %v; want 4 ports", ports, err)
	}
	if p := ports[0]; p.String() != "mlx5_1:1" || p.GIDIndex != 3 || p.GID.String() != "10.9.0.1" ||
		p.NetDevice != "eth0" || p.NUMA != -1 {
		t.Errorf("unexpected first port %+v", p)
	}
	if p := ports[1]; p.String() != "mlx5_2:1" || p.Ethernet || p.NUMA != 1 || p.Unusable != "" {
		t.Errorf("unexpected second port %+v", p)
	}
	for _, c := range []struct {
		wanted []string
		want   string // port names, or a substring of the error
	}{
		{nil, "mlx5_1:1"},
		{[]string{"mlx5_2", "mlx5_1:1"}, "mlx5_2:1 mlx5_1:1"},
		{[]string{"mlx5_0"}, "DOWN"},
		{[]string{"mlx5_10"}, "IP address"},
		{[]string{"mlx5"}, "RDMA device mlx5 not found; available: mlx5_1:1, mlx5_2:1, "},
	} {
		picked, err := selectPorts(ports, c.wanted)
		var names []string
		for _, p := range picked {
			names = append(names, p.String())
		}
		if got := strings.Join(names, " "); err == nil && got != c.want || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: %s, %v; want %s", c.wanted, got, err, c.want)
		}
	}
}

func allCPUs(int) bool { return true }

func TestFindPrefersLocalNUMANode(t *testing.T) {
	files := map[string]string{
		"mlx5_0/device/numa_node": "0", "mlx5_0/ports/1/link_layer": "InfiniBand", "mlx5_0/ports/1/state": "4: ACTIVE",
		"mlx5_1/device/numa_node": "1", "mlx5_1/ports/1/link_layer": "InfiniBand", "mlx5_1/ports/1/state": "4: ACTIVE",
		"mlx5_1/ports/1/rate": "100 Gb/sec (4X EDR)",

		"devices/system/node/node0/distance": "10 21",
		"devices/system/node/node0/cpu0/x":   "",
		"devices/system/node/node0/cpu1/x":   "",
		"devices/system/node/node1/distance": "21 10",
		"devices/system/node/node1/cpu2/x":   "",
		"devices/system/node/node1/cpu3/x":   "",
	}
	root := sysfs(t, files)
	for _, c := range []struct {
		allowed func(int) bool
		want    string
		farther int
	}{
		{allCPUs, "mlx5_0", 10},
		{func(cpu int) bool { return cpu < 2 }, "mlx5_0", 21},
		{func(cpu int) bool { return cpu == 3 }, "mlx5_1", 21},
	} {
		ports, err := find(root, c.allowed)
		if err != nil || len(ports) != 2 || ports[0].Device != c.want || ports[0].Distance != 10 || ports[1].Distance != c.farther {
			t.Errorf("%+v, %v; want %s first", ports, err, c.want)
		}
	}
	// Subnets may not be connected, so the first port's subnet takes precedence over NUMA distance.
	files["mlx5_0/ports/1/gids/0"], files["mlx5_1/ports/1/gids/0"] = local, v6
	ports, err := find(sysfs(t, files), func(cpu int) bool { return cpu == 3 })
	if err != nil || ports[0].Device != "mlx5_0" || ports[0].Network != "fe80:0000:0000:0000" {
		t.Errorf("%+v, %v; want the first port's network first", ports, err)
	}
	ports, _ = find(root, allCPUs)
	if ports[1].Rate != 100 || ports[0].Rate != 0 {
		t.Errorf("got rates %v and %v, want 0 and 100", ports[0].Rate, ports[1].Rate)
	}
}

func TestNoDevices(t *testing.T) {
	ports, err := find(t.TempDir(), allCPUs)
	if err != nil || len(ports) != 0 {
		t.Fatalf("got %v, %v; want no ports", ports, err)
	}
	_, err = selectPorts(ports, nil)
	assert.Error(t, err, "selectPorts succeeded without any ports")
}

func TestGIDPreference(t *testing.T) {
	for want, gid := range []string{"fe80::1", "::ffff:169.254.0.1", "fd00::1", "::ffff:10.0.0.1"} {
		score, _ := scoreGID(gid, "RoCE v2")
		assert.Equal(t, want, score, gid)
	}
}
