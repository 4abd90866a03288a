package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestPackageVerbs runs tests of package verbs that need an RDMA device, on an emulated one.
func TestPackageVerbs(t *testing.T) {
	c := emulator.New(t, emulator.SharedNICs(1))
	binary := filepath.Join(t.TempDir(), "verbs.test")
	output, err := exec.Command("go", "test", "-c", "-vet=off", "-o", binary, "../../../../verbs").CombinedOutput()
	require.NoError(t, err, "%s", output)

	cmd := exec.Command(binary, "-test.v", "-test.short", "-test.run", "^TestCloseDeliversBurst$|^TestConformance$")
	cmd.Env = append(os.Environ(), c.Env(c.Places()[0])...)
	cmd.Env = append(cmd.Env, "RINGO_TEST_REQUIRE=rdma")
	p, err := c.Network.Hosts[0].Launch("verbs.test", cmd)
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	status, err := p.Wait(ctx)
	require.NoError(t, err, p.Output())
	require.Zero(t, status, p.Output())
	require.Contains(t, p.Output(), "--- PASS: TestCloseDeliversBurst")
}
