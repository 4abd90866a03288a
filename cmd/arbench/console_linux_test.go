package main

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// onTwoHosts runs its arguments as two ranks with different host names. It needs a new network
// namespace, in which the port is free.
const onTwoHosts = `ip link set lo up && ip addr add 10.0.0.1/32 dev lo || exit
export RINGO_WORLD_SIZE=2 RINGO_STORE=tcp://127.0.0.1:29000
for rank in 0 1; do
	RINGO_RANK=$rank unshare --uts sh -c 'hostname node$RINGO_RANK && exec "$@"' sh "$@" &
done
wait`

// Join logs the transport only if there are several hosts.
func TestTransportAppearsOnce(t *testing.T) {
	probe := exec.CommandContext(t.Context(), "unshare", "--net", "--uts", "ip", "link")
	testenv.Need(t, "namespaces", probe.Run)

	cmd := binary.Command(t, "-t", "tcp", "--listen", "10.0.0.1", "--sizes", "1K", "-n", "2")
	cmd.Args = append([]string{"unshare", "--net", "sh", "-c", onTwoHosts, "sh", cmd.Path}, cmd.Args[1:]...)
	cmd.Path = probe.Path
	r := cmdtest.Run(t, cmd)

	output := r.Stderr + r.Stdout
	require.Contains(t, output, "1 on node0, 1 on node1")
	assert.Equal(t, 1, strings.Count(output, "first transport available"), output)
}
