package field

// These tests run the recipes of docs/guides/networks.md. They take all of Ringo's commands and settings from that page.

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

var fencedBlock = regexp.MustCompile("(?s)```\\w+\n(.*?)```")

// blocksOf returns the n fenced blocks between the given heading of the guide and the next one.
func blocksOf(t *testing.T, heading string, n int) []string {
	t.Helper()
	guide, err := os.ReadFile("../../../../docs/guides/networks.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(guide), "\n### "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")

	var blocks []string
	for _, match := range fencedBlock.FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	require.Len(t, blocks, n, "blocks under the heading %q", heading)
	return blocks
}

// A recipe is a test of one section of the guide. Its hosts have the public addresses that the guide uses.
type recipe struct {
	*testhosts.Network
	t     *testing.T
	dir   string // has the programs ringo and train
	ranks []*testhosts.Process
}

func newRecipe(t *testing.T, hosts int) *recipe {
	r := &recipe{
		Network: newNetwork(t, hosts, testhosts.LAN{Name: "eth0", Subnet: "203.0.113"}),
		t:       t,
		dir:     t.TempDir(),
	}

	_, err := testenv.Build(r.dir, "../../../../cmd/ringo")
	require.NoError(t, err)
	quickstart, err := testenv.Build(r.dir, "../../../../examples/quickstart")
	require.NoError(t, err)
	require.NoError(t, os.Rename(quickstart, filepath.Join(r.dir, "train")))
	return r
}

// launch starts script on h, with only the variables in env.
func (r *recipe) launch(h *testhosts.Host, script string, env ...string) *testhosts.Process {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = r.dir
	cmd.Env = append([]string{"PATH=" + r.dir + ":" + os.Getenv("PATH")}, env...)

	p, err := h.Launch(script, cmd)
	require.NoError(r.t, err)
	return p
}

// run runs script on h, and returns its output.
func (r *recipe) run(h *testhosts.Host, script string, env ...string) string {
	r.t.Helper()
	return r.await(r.launch(h, script, env...))
}

// await returns the output of p, which must succeed.
func (r *recipe) await(p *testhosts.Process) string {
	r.t.Helper()
	status, err := p.Wait(withTimeout(r.t, time.Minute))
	require.NoError(r.t, err, p.Output())
	require.Zero(r.t, status, "%s\n%s", p.Name, p.Output())
	return p.Output()
}

// sharedToken is the variable that the guide has the reader set in every shell.
const sharedToken = "RINGO_TOKEN=" + harness.Token

// startRank starts the next rank with script. public is the public address of h, if it has one.
func (r *recipe) startRank(h *testhosts.Host, script, public string) {
	rank := fmt.Sprint("rank=", len(r.ranks))
	r.ranks = append(r.ranks, r.launch(h, script, sharedToken, rank, "public="+public))
}

// expectSum waits until each of the n ranks has printed the right sum.
func (r *recipe) expectSum(n int) {
	r.t.Helper()
	require.Len(r.t, r.ranks, n)
	for rank, p := range r.ranks {
		require.Contains(r.t, r.await(p), fmt.Sprintf("rank %d of %d: sum = [%d %d]", rank, n, n, n*(n-1)/2))
	}
}

// A container holds the arguments of one "docker run".
type container struct {
	name, network string
	ports         string // published under the same numbers
	env           []string
}

// containersOf returns the containers that script would start.
func (r *recipe) containersOf(script string) []container {
	var containers []container
	for line := range strings.Lines(r.run(testhosts.Local, `docker() { echo "$@"; }; `+script)) {
		if args := strings.Fields(line); args[0] == "run" {
			containers = append(containers, r.parseDockerRun(args[1:]))
		}
	}
	return containers
}

// parseDockerRun fails the test if args have a flag whose effect the tests do not emulate.
func (r *recipe) parseDockerRun(args []string) container {
	var c container
	flags := flag.NewFlagSet("docker run", flag.ContinueOnError)
	flags.Bool("detach", false, "")
	flags.StringVar(&c.name, "name", "", "")
	flags.StringVar(&c.network, "network", "", "")
	flags.Func("e", "", func(variable string) error {
		if variable == "RINGO_TOKEN" {
			variable = sharedToken
		}
		c.env = append(c.env, variable)
		return nil
	})
	flags.Func("p", "", func(mapping string) error {
		outer, inner, _ := strings.Cut(mapping, ":")
		if outer != inner || c.ports != "" {
			return errors.New("want one range with the same ports on both sides")
		}
		c.ports = outer
		return nil
	})

	require.NoError(r.t, flags.Parse(args))
	require.Equal(r.t, []string{"train"}, flags.Args())
	return c
}

// startContainer starts c at address on machine. hostsFile stands in for Docker's name server.
func (r *recipe) startContainer(machine *testhosts.Host, c container, address, hostsFile string) {
	h := behind(r.t, r.Network, machine, address, c.ports)
	require.NoError(r.t, h.Run(hostsFile, "sh", "-ec", `cat >"$TMPDIR/hosts"; mount --bind "$TMPDIR/hosts" /etc/hosts`))
	r.ranks = append(r.ranks, r.launch(h, "./train", c.env...))
}

func TestGuideDockerNetwork(t *testing.T) {
	r := newRecipe(t, 1)
	containers := r.containersOf(blocksOf(t, "Containers on one Docker network", 1)[0])
	address := func(i int) string { return fmt.Sprint("172.18.0.", i+2) }

	var hostsFile strings.Builder
	for i, c := range containers {
		require.Equal(t, "ringo", c.network, "Docker's default network does not resolve names")
		fmt.Fprintln(&hostsFile, address(i), c.name)
	}
	for i, c := range containers {
		r.startContainer(r.Hosts[0], c, address(i), hostsFile.String())
	}
	r.expectSum(3)
}

func TestGuidePublishedPorts(t *testing.T) {
	r := newRecipe(t, 2)
	for i, script := range blocksOf(t, "Containers with published ports", 2) {
		for _, c := range r.containersOf(script) {
			r.startContainer(r.Hosts[i], c, "172.17.0.2", "")
		}
	}
	r.expectSum(2)
}

// inCloud creates a machine whose public address is that of r.Hosts[i], with the ports that the guide opens.
func (r *recipe) inCloud(i int) (h *testhosts.Host, public string) {
	router := r.Hosts[i]
	return behind(r.t, r.Network, router, fmt.Sprintf("192.168.%d.2", i), "29000-29009"), router.Addresses[0]
}

func TestGuideClouds(t *testing.T) {
	r := newRecipe(t, 3)
	blocks := blocksOf(t, "Hosts in several clouds", 2)
	store, rank := blocks[0], blocks[1]

	for i := range r.Hosts {
		h, public := r.inCloud(i)
		if i == 0 {
			r.launch(h, store, sharedToken)
		}
		r.startRank(h, rank, public)
	}
	r.expectSum(3)
}

func TestGuideOneUndialable(t *testing.T) {
	r := newRecipe(t, 3)
	blocks := blocksOf(t, "One host that cannot be dialed", 2)
	store, undialable := blocks[0], blocks[1]
	other := blocksOf(t, "Hosts in several clouds", 2)[1]

	r.startRank(behind(t, r.Network, r.Hosts[2], "192.168.2.2", ""), undialable, "")
	for i := range 2 {
		h, public := r.inCloud(i)
		if i == 0 {
			r.launch(h, store, sharedToken)
		}
		r.startRank(h, other, public)
	}
	r.expectSum(3)
}

// findWireGuard requires the implementation in user space, to which wg-quick falls back if the kernel has none.
func findWireGuard() error {
	_, err := os.Stat("/dev/net/tun")
	for _, program := range []string{"wg", "wg-quick", "wireguard-go"} {
		_, lookErr := exec.LookPath(program)
		err = errors.Join(err, lookErr)
	}
	return err
}

// These constants set up the tunnel that the guide describes. The hub is 10.8.0.1, and the spokes are behind NAT.
const (
	createKeys = "umask 077; wg genkey >private.key; wg pubkey <private.key >public.key; "

	hubConfig = `[Interface]
Address = 10.8.0.1/24
ListenPort = 51820
PostUp = wg set %i private-key private.key
PostUp = echo 1 >/proc/sys/net/ipv4/ip_forward

[Peer]
PublicKey = KEY_OF_MACHINE_2
AllowedIPs = 10.8.0.2/32

[Peer]
PublicKey = KEY_OF_MACHINE_3
AllowedIPs = 10.8.0.3/32
`

	spokeConfig = `[Interface]
Address = 10.8.0.2/24
PostUp = wg set %i private-key private.key

[Peer]
PublicKey = KEY_OF_HUB
Endpoint = 203.0.113.1:51820
AllowedIPs = 10.8.0.0/24
PersistentKeepalive = 25
`
)

func TestGuideWireGuard(t *testing.T) {
	testenv.Long(t)
	testenv.Need(t, "wireguard", findWireGuard)
	r := newRecipe(t, 3)
	rank := blocksOf(t, "Several hosts that cannot be dialed", 1)[0]

	machines := []*testhosts.Host{
		r.Hosts[0],
		behind(t, r.Network, r.Hosts[1], "192.168.1.2", ""),
		behind(t, r.Network, r.Hosts[2], "192.168.1.2", ""),
	}
	const inOwnDirectory = `cd "$TMPDIR"; `
	var keys []string
	for _, h := range machines {
		require.NoError(t, h.Run("", "mount", "-t", "tmpfs", "tmpfs", "/run")) // for the socket of wireguard-go
		keys = append(keys, r.run(h, inOwnDirectory+createKeys+"cat public.key"))
	}

	fillIn := strings.NewReplacer("KEY_OF_HUB", keys[0], "KEY_OF_MACHINE_2", keys[1], "KEY_OF_MACHINE_3", keys[2])
	configs := []string{hubConfig, spokeConfig, strings.ReplaceAll(spokeConfig, "10.8.0.2", "10.8.0.3")}
	for i, h := range machines {
		r.run(h, inOwnDirectory+`echo "$CONFIG" >wg0.conf; wg-quick up ./wg0.conf`, "CONFIG="+fillIn.Replace(configs[i]))
		r.startRank(h, rank, "")
	}
	r.expectSum(3)
}
