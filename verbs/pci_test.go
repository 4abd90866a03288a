package verbs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSortByPCIDistance checks that the port on the GPU's PCIe switch is preferred, provided that
// it is usable and on the primary network.
func TestSortByPCIDistance(t *testing.T) {
	root := t.TempDir()
	link := func(name, to string) {
		to = filepath.Join(root, "devices", to)
		name = filepath.Join(root, name)
		for _, dir := range []string{to, filepath.Dir(name)} {
			require.NoError(t, os.MkdirAll(dir, 0o755))
		}
		require.NoError(t, os.Symlink(to, name))
	}
	link("bus/pci/devices/0000:03:00.0", "pci0000:00/0000:00:01.0/0000:01:00.0/0000:02:00.0/0000:03:00.0")
	link("class/infiniband/mlx5_0/device", "pci0000:80/0000:80:01.0/0000:81:00.0")
	link("class/infiniband/mlx5_1/device", "pci0000:00/0000:00:01.0/0000:01:00.0/0000:02:08.0/0000:04:00.0")
	for _, c := range []struct {
		second Port
		pci    string
		want   string
	}{
		{Port{Device: "mlx5_1", Number: 1}, "0000:03:00.0", "mlx5_1:1"},
		{Port{Device: "mlx5_1", Number: 1, Network: "10.9.0.0/24"}, "0000:03:00.0", "mlx5_0:1"},
		{Port{Device: "mlx5_1", Number: 1, Unusable: "it is down"}, "0000:03:00.0", "mlx5_0:1"},
		{Port{Device: "mlx5_1", Number: 1}, "0000:09:00.0", "mlx5_0:1"}, // no such device
		{Port{Device: "mlx5_1", Number: 1}, "", "mlx5_0:1"},
	} {
		ports := []Port{{Device: "mlx5_0", Number: 1}, c.second, {Device: "rxe0", Number: 1}}
		if got := sortByPCIDistance(root, ports, c.pci); got[0].String() != c.want || len(got) != 3 {
			t.Errorf("%+v near %q: %v, want %s first", c.second, c.pci, got, c.want)
		}
	}
	if got := sortByPCIDistance(root, nil, "0000:03:00.0"); len(got) != 0 {
		t.Errorf("got %v, want no ports", got)
	}
}
