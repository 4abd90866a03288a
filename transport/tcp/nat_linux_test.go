package tcp

import (
	"cmp"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/transport"
)

// TestPublishedSeenAddress checks when a rank tells its peers where the store sees it.
func TestPublishedSeenAddress(t *testing.T) {
	if ranInPrivateNetwork(t) {
		return
	}
	require.NoError(t, shell("ip address add 10.1.0.2/24 dev lo; ip address add 10.2.0.2/24 dev lo"))

	for name, c := range map[string]struct {
		cfg       Config
		seen      string
		published bool
	}{
		"no NAT":                   {seen: "10.1.0.2"},
		"store on another network": {cfg: Config{Network: "10.2.0.0/24"}, seen: "10.1.0.2"},
		"advertises its own":       {cfg: Config{Advertise: "10.1.0.2"}, seen: "10.1.0.2"},
		"advertises its other":     {cfg: Config{Advertise: "10.2.0.2"}, seen: "10.1.0.2"},
		"advertises a name":        {cfg: Config{Advertise: "host.example"}, seen: "10.1.0.2"},
		"store on this host":       {cfg: Config{Advertise: "203.0.113.7"}, seen: "127.0.0.1"},
		"store behind a tunnel":    {seen: "127.0.0.9"},
		"NAT":                      {seen: "203.0.113.7", published: true},
		"NAT and advertised":       {cfg: Config{Advertise: "203.0.113.7"}, seen: "203.0.113.7", published: true},
		"advertises another":       {cfg: Config{Advertise: "203.0.113.7"}, seen: "10.1.0.2", published: true},
	} {
		ctx := extension.WithStoreView(t.Context(), extension.StoreView{Seen: netip.MustParseAddr(c.seen)})
		tr, err := New(c.cfg).Open(ctx, transport.Identity{})
		require.NoError(t, err)
		defer tr.Close()
		l, err := tr.Listen(ctx)
		require.NoError(t, err)

		e, err := parseEndpoint(l.Addr())
		require.NoError(t, err)
		assert.Equal(t, c.published, e.seen.IsValid(), "%s: %s", name, l.Addr())
	}
}

// TestNATAdvice explains failed dials of a host at 172.17.0.2/16.
func TestNATAdvice(t *testing.T) {
	if ranInPrivateNetwork(t) {
		return
	}
	require.NoError(t, shell("ip address add 172.17.0.2/16 dev lo"))

	ip := netip.MustParseAddr
	direct := extension.StoreView{Seen: ip("172.17.0.2"), Dialed: ip("10.0.0.1"), Reached: ip("10.0.0.1")}
	masqueraded := extension.StoreView{Seen: ip("10.0.0.9"), Dialed: ip("10.0.0.1"), Reached: ip("10.0.0.1")}
	forwarded := extension.StoreView{Seen: ip("172.17.0.2"), Dialed: ip("203.0.113.1"), Reached: ip("10.5.0.2")}
	service := extension.StoreView{Seen: ip("172.17.0.2"), Dialed: ip("10.96.0.5"), Reached: ip("172.17.0.9")}
	etcd := extension.StoreView{Unknown: true}

	const sees, sameSide, cannotTell = "the store sees the dialed rank at 203.0.113.7", "on the store's side", "cannot tell"
	for name, c := range map[string]struct {
		store extension.StoreView
		host  string // of the peer; another one by default
		peer  string // the rest of its endpoint
		err   error  // errNoResponse by default
		want  string // "" for no advice
	}{
		"no NAT":             {store: direct, peer: "10.0.0.2:1"},
		"peer behind NAT":    {store: direct, peer: "10.5.0.2:1|203.0.113.7", want: sees},
		"refused":            {store: direct, peer: "172.17.0.2:1|203.0.113.7", err: syscall.ECONNREFUSED, want: sees},
		"no route":           {store: direct, peer: "10.5.0.2:1|203.0.113.7", err: syscall.ENETUNREACH, want: sees},
		"another process":    {store: direct, peer: "172.17.0.2:1|203.0.113.7", err: transport.ErrPeerLost, want: sees},
		"port not forwarded": {store: direct, peer: "203.0.113.7:1|203.0.113.7", want: "forwarded to it"},
		"name behind NAT":    {store: direct, peer: "host.example:1|203.0.113.7", want: "check that the name"},
		"same host":          {store: masqueraded, host: hostinfo.HostID(), peer: "172.17.0.2:1|10.0.0.9"},
		"out of descriptors": {store: direct, peer: "10.5.0.2:1|203.0.113.7", err: syscall.EMFILE},

		"peer next to a store behind NAT": {store: forwarded, peer: "10.5.0.3:1", want: sameSide},
		"all next to a store behind NAT":  {store: service, peer: "172.17.0.3:1"},
		"only the store behind NAT":       {store: forwarded, peer: "10.0.0.2:1"},
		"store on the peer's router":      {store: masqueraded, peer: "172.17.0.3:1", want: sameSide},
		"only this host behind NAT":       {store: masqueraded, peer: "10.0.0.2:1"},
		"public peer":                     {store: masqueraded, peer: "203.0.113.7:1"},

		"etcd, own address":    {store: etcd, peer: "172.17.0.2:1", err: syscall.ECONNREFUSED, want: cannotTell},
		"etcd, other subnet":   {store: etcd, peer: "10.5.0.2:1", want: cannotTell},
		"etcd, same subnet":    {store: etcd, peer: "172.17.0.3:1"},
		"etcd, peer has ended": {store: etcd, peer: "10.5.0.2:1", err: syscall.ECONNREFUSED},
		"etcd, public peer":    {store: etcd, peer: "203.0.113.7:1"},
	} {
		tr := newTransport(Config{}, transport.Identity{})
		defer tr.Close()
		tr.store = c.store
		peer, err := parseEndpoint(cmp.Or(c.host, "other") + "|1|127.0.0.1:1," + c.peer)
		require.NoError(t, err)

		advice := tr.natAdvice(peer, dialErrors{{err: cmp.Or(c.err, errNoResponse)}})
		if c.want == "" {
			assert.Empty(t, advice, name)
		}
		assert.Contains(t, advice, c.want, name)
	}
}

// TestAdviceBehindOneRouter has a peer that the store sees at the same address as this rank, or at another one.
func TestAdviceBehindOneRouter(t *testing.T) {
	tr := newTransport(Config{}, transport.Identity{})
	defer tr.Close()
	tr.store.Seen = netip.MustParseAddr("203.0.113.7")

	for seen, mayBeFirewall := range map[string]bool{"203.0.113.7": true, "203.0.113.8": false} {
		peer, err := parseEndpoint("other|1|192.168.1.3:1|" + seen)
		require.NoError(t, err)

		text := tr.withAdvice(target{peer: &peer}, dialErrors{{err: errNoResponse}}).Error()
		assert.Contains(t, text, "RINGO_ADVERTISE")
		assert.Equal(t, mayBeFirewall, strings.Contains(text, "firewall"), text)
	}
}

func TestMalformedAdvertise(t *testing.T) {
	for _, value := range []string{"tcp://10.0.0.2", "10.0.0.2:", "10.0.0.2:0", ":29000", "a,b", "a b"} {
		_, err := New(Config{Advertise: value}).Open(t.Context(), transport.Identity{})
		assert.ErrorIs(t, err, transport.ErrInvalid, value)
		assert.ErrorContains(t, err, "RINGO_ADVERTISE", value)
	}
	for _, value := range []string{"10.0.0.2", "10.0.0.2:1", "host.example", "fd00::1", "[fd00::1]", "[fd00::1]:1"} {
		assert.NoError(t, Config{Advertise: value}.validate(), value)
	}
}
