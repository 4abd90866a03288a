package tcp

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyHardwareHasLinkRate(t *testing.T) {
	root := t.TempDir()
	for _, dir := range []string{"eth/device", "vlan/lower_bond/lower_eth/device", "veth", "br/bridge", "br/lower_eth/device"} {
		require.NoError(t, os.MkdirAll(filepath.Join(root, dir), 0o700))
	}
	for device, want := range map[string]bool{"eth": true, "vlan": true, "veth": false, "br": false, "": false} {
		assert.Equal(t, want, hasHardware(filepath.Join(root, device)), device)
	}
}
