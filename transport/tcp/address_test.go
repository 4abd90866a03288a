//go:build unix

package tcp

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestLoopbackIsDialableOnlyOnSameHost(t *testing.T) {
	e := endpoint{host: "a", networks: [][]string{{"127.0.0.1:1", "10.0.0.5:1", "[::1]:1", "localhost:1", "[fd00::5]:1"}}}
	assert.Equal(t, []string{"127.0.0.1:1", "[::1]:1", "localhost:1", "10.0.0.5:1", "[fd00::5]:1"}, e.dialable("a"), "same host")
	assert.Equal(t, []string{"10.0.0.5:1", "[fd00::5]:1"}, e.dialable("b"), "other host")
}

func TestAdvertised(t *testing.T) {
	for _, c := range []struct {
		name string
		cfg  Config
		want string // comma-separated addresses
	}{
		{"listen address", Config{Listen: "10.1.2.3"}, "10.1.2.3:4711"},
		{"IPv6", Config{Listen: "fd00::1"}, "[fd00::1]:4711"},
		{"advertise a name", Config{Listen: "10.1.2.3", Advertise: "node-3.example"}, "127.0.0.1:4711,node-3.example:4711"},
		{"advertise with a port", Config{Advertise: "gate.example:9000"}, "127.0.0.1:4711,gate.example:9000"},
		{"advertise IPv6", Config{Advertise: "fd00::9"}, "127.0.0.1:4711,[fd00::9]:4711"},
		{"advertise a tunnel to loopback", Config{Listen: "::1", Advertise: "gate.example"}, "[::1]:4711,gate.example:4711"},
		{"advertise a local proxy", Config{Advertise: "127.0.0.1:9000"}, "127.0.0.1:9000"},
	} {
		e, err := advertisedEndpoint(c.cfg, netip.Addr{}, 4711)
		got := strings.Join(e.addrs(), ",")
		if err != nil || got != c.want {
			t.Errorf("%s: %q, %v; want %q", c.name, got, err, c.want)
		}
	}

	e, err := advertisedEndpoint(Config{}, netip.Addr{}, 4711)
	if err != nil || e.addrs()[0] != "127.0.0.1:4711" {
		t.Errorf("all interfaces: got %v, %v; want loopback first", e, err)
	}
}

// TestAddressOrder checks that the address used for rendezvous comes right after loopback.
func TestAddressOrder(t *testing.T) {
	var own []netip.Addr
	for _, a := range []string{"127.0.0.1", "10.1.0.1", "fd00::1", "10.2.0.1", "::1", "169.254.0.1", "fe80::1"} {
		own = append(own, netip.MustParseAddr(a))
	}

	ip := netip.MustParseAddr
	for via, want := range map[netip.Addr]string{
		{}:                 "127.0.0.1:9 10.1.0.1:9 10.2.0.1:9 [fd00::1]:9",
		ip("169.254.0.1"):  "127.0.0.1:9 169.254.0.1:9 10.1.0.1:9 10.2.0.1:9 [fd00::1]:9",
		ip("fe80::1%eth0"): "127.0.0.1:9 [fe80::1]:9 10.1.0.1:9 10.2.0.1:9 [fd00::1]:9",
		ip("10.2.0.1"):     "127.0.0.1:9 10.2.0.1:9 10.1.0.1:9 [fd00::1]:9",
		ip("fd00::1"):      "127.0.0.1:9 [fd00::1]:9 10.1.0.1:9 10.2.0.1:9",
	} {
		assert.Equal(t, want, strings.Join(orderAddrs(own, via, "9"), " "), via)
	}
}

func TestParsePortRange(t *testing.T) {
	for s, want := range map[string]PortRange{"5000-5010": {5000, 5010}, "80": {80, 80}} {
		got, err := ParsePortRange(s)
		if err != nil || got != want {
			t.Errorf("ParsePortRange(%q) = %v, %v", s, got, err)
		}
	}

	for _, s := range []string{"", "0", "9-3", "1-65536", "a-b", "1-2-3", "-5"} {
		if got, err := ParsePortRange(s); err == nil {
			t.Errorf("ParsePortRange(%q) = %v, want an error", s, got)
		}
	}
}

// FuzzParseEndpoint checks that a valid endpoint has only one encoding, and hides its loopback
// addresses from other hosts.
func FuzzParseEndpoint(f *testing.F) {
	f.Add("host|1f|127.0.0.1:80,[::1]:80")
	f.Add("host|1f|127.0.0.1:80,10.0.0.1:80;127.0.0.1:80,10.1.0.1:80")
	f.Add("host|1f|127.0.0.1:80,172.17.0.2:80|203.0.113.7")
	f.Add("host|1f|10.0.0.1:80|FD00::1") // invalid: the last address is not canonical
	f.Add("host|127.0.0.1:80,[::1]:80")  // invalid: it has no socket ID
	f.Fuzz(func(t *testing.T, s string) {
		e, err := parseEndpoint(s)
		if err != nil {
			return
		}
		if e.String() != s {
			t.Fatalf("%q parses as %q", s, e)
		}

		otherHost := e.host + "x"
		for _, a := range e.dialable(otherHost) {
			if isLoopback(a) {
				t.Fatalf("%q offers loopback %q to another host", s, a)
			}
		}
	})
}
