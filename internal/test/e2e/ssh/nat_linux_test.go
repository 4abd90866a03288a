package ssh

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestHostsBehindNAT puts each host in a cloud of its own, which translates the address in /etc/hosts to a private one.
func TestHostsBehindNAT(t *testing.T) {
	network := newNetwork(t)
	var hosts []*testhosts.Host
	for i, router := range network.Hosts {
		h, err := network.AddBehind(router, router.Name, fmt.Sprintf("192.168.%d.2", i))
		require.NoError(t, err)
		require.NoError(t, router.Forward(testhosts.AllPorts, h))
		h.Env = append(h.Env, "LOGIN_ENV=RINGO_ADVERTISE="+router.Addresses[0])
		hosts = append(hosts, h)
	}
	s := newSiteOn(t, network, hosts)

	p := s.start(nil, "--hosts", "host1,localhost", "./recovery")
	assert.NotZero(t, s.wait(p))
	assert.Contains(t, p.Output(), "the launcher has logged in from 10.99.0.4, which is not one of its addresses")
	assert.Contains(t, p.Output(), "set RINGO_ADVERTISE on each host")

	script, err := os.ReadFile("testdata/nat.sh")
	require.NoError(t, err)
	p = s.launch([]string{"RINGO_ADVERTISE=10.99.0.4"}, "/bin/sh", "-c", string(script))
	assert.Zero(t, s.wait(p))
	assert.Equal(t, 6, strings.Count(p.Output(), "step 1000: y = 3.000x + 2.000, by 6 ranks"))
}
