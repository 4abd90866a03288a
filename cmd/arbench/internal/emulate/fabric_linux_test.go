package emulate

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// lost is the arrival time of a packet that is dropped.
const lost = -time.Millisecond

// A transmission is a packet that a test sends.
type transmission struct {
	route
	size    int
	at      time.Duration
	express bool
}

// arrivals returns the time at which each packet arrives. They must be in the order of their sending times.
// Like the switch, it calls the fabric only at those times and when the fabric has asked for it.
func arrivals(t *testing.T, spec Spec, random *rand.Rand, sends []transmission) []time.Duration {
	times := make([]time.Duration, len(sends))
	inFlight := map[*packet]int{}
	finish := func(p *packet, at time.Duration) {
		i, ok := inFlight[p]
		require.True(t, ok, "delivered or dropped twice")
		times[i] = at
		delete(inFlight, p)
	}
	f := newFabric(spec, random, func(p *packet) { finish(p, lost) })

	var now time.Duration
	runUntil := func(end time.Duration) {
		for now < end {
			p, retry := f.receive(now)
			if p != nil {
				require.Equal(t, p.due, now, "the fabric asked to be called too late")
				finish(p, now)
			}
			now = min(retry, end)
		}
	}

	payload := make([]byte, 1<<17)
	for i, s := range sends {
		runUntil(s.at)
		p := &packet{data: payload[:s.size], route: s.route}
		inFlight[p] = i
		if s.express {
			f.sendExpress(p, now)
		} else {
			f.send(p, now)
		}
	}
	runUntil(never)
	require.Zero(t, len(inFlight), "neither delivered nor dropped")
	return times
}

// TestFabric sends packets that take 1 ms each on links with a delay of 10 ms.
func TestFabric(t *testing.T) {
	const size, drop = 125_000, -1
	type send struct {
		from, to    int
		ports       uint32
		at, arrives time.Duration // in milliseconds
		express     bool
	}
	ideal := Spec{}
	limited := Spec{Flow: 0.25}
	small := Spec{Buffer: 2 * size}
	narrow := Spec{Sites: "0012", Uplink: 0.5}
	far := Spec{Sites: "0011", Distance: 20 * time.Millisecond}

	for _, c := range []struct {
		name  string
		spec  Spec
		sends []send
	}{
		{"a link is serial", ideal, []send{{to: 1, arrives: 11}, {to: 1, arrives: 12}, {to: 1, at: 1, arrives: 13}}},
		{"idle time is not saved", ideal, []send{{to: 1, arrives: 11}, {to: 1, at: 5, arrives: 16}, {to: 2, at: 5, arrives: 17}}},
		{"links are full duplex", ideal, []send{{to: 1, arrives: 11}, {from: 1, to: 0, arrives: 11}}},
		{"the switch never blocks", ideal, []send{{to: 1, arrives: 11}, {from: 2, to: 3, arrives: 11}}},
		{"incast", ideal, []send{{from: 1, arrives: 11}, {from: 1, arrives: 13}, {from: 2, arrives: 12}}},
		{"destinations alternate", ideal, []send{{to: 1, arrives: 11}, {to: 1, arrives: 13}, {to: 1, arrives: 14}, {to: 2, arrives: 12}}},
		{"express", ideal, []send{{to: 1, arrives: 11}, {to: 1, express: true, arrives: 10}, {to: 1, arrives: 12}}},

		{"a connection is limited", limited, []send{{to: 1, arrives: 11}, {to: 1, arrives: 15}, {to: 1, arrives: 19}}},
		{"another one passes it", limited, []send{{to: 1, arrives: 11}, {to: 1, arrives: 15}, {to: 1, ports: 1, arrives: 12}}},
		{"it saves no idle time", limited, []send{{to: 1, arrives: 11}, {to: 1, at: 20, arrives: 31}, {to: 1, at: 20, arrives: 35}}},
		{"each direction has a limit", limited, []send{{to: 1, arrives: 11}, {from: 1, arrives: 11}}},
		{"a slow connection", Spec{Flow: 0.25, Slow: 1}, []send{{to: 1, arrives: 11}, {to: 1, arrives: 27}}},

		{"a buffer overflows", small, []send{{from: 1, arrives: 11}, {from: 2, arrives: 12}, {from: 3, arrives: drop}}},
		{"it drains", small, []send{{from: 1, arrives: 11}, {from: 2, arrives: 12}, {from: 3, at: 1, arrives: 13}}},
		{"one sender cannot fill it", small, []send{{from: 1, arrives: 11}, {from: 1, arrives: 12}, {from: 1, arrives: 13}}},
		{"loss spares express packets", Spec{Loss: maxLoss}, []send{{to: 1, arrives: drop}, {to: 1, express: true, arrives: 10}}},

		{"a site's hosts share the way out", narrow, []send{{to: 2, arrives: 12}, {from: 1, to: 3, arrives: 14}}},
		{"and the way in", narrow, []send{{from: 2, to: 0, arrives: 12}, {from: 3, to: 1, arrives: 14}}},
		{"an uplink is full duplex", narrow, []send{{to: 2, arrives: 12}, {from: 2, to: 1, arrives: 12}}},
		{"local traffic avoids it", narrow, []send{{to: 2, arrives: 12}, {from: 1, to: 0, arrives: 11}}},
		{"distance", far, []send{{to: 2, arrives: 31}, {from: 1, to: 3, arrives: 31}, {from: 3, to: 2, at: 1, arrives: 12}}},
		{"express between sites", far, []send{{to: 2, express: true, arrives: 30}, {to: 1, express: true, arrives: 10}}},
	} {
		c.spec.Hosts = 4
		c.spec.Gbit = 1
		c.spec.Latency = 10 * time.Millisecond

		var sends []transmission
		var want []time.Duration
		for _, s := range c.sends {
			sends = append(sends, transmission{route{s.from, s.to, s.ports}, size, s.at * time.Millisecond, s.express})
			want = append(want, s.arrives*time.Millisecond)
		}
		assert.Equal(t, want, arrivals(t, c.spec, rand.New(rand.NewPCG(1, 1)), sends), c.name)
	}
}

// The margins of the following tests exceed six standard deviations.

func TestLossIsProportionalToLength(t *testing.T) {
	const packets = 10_000
	spec := Spec{Hosts: 2, Gbit: 1, Loss: 0.2}
	for size, want := range map[int]float64{mtu: 0.2, mtu / 4: 0.05} {
		sends := slices.Repeat([]transmission{{route: route{to: 1}, size: size}}, packets)
		times := arrivals(t, spec, testenv.Rand(t), sends)
		delivered := slices.DeleteFunc(times, func(at time.Duration) bool { return at == lost })
		assert.InDelta(t, want, 1-float64(len(delivered))/packets, 0.025, "%d bytes", size)
	}
}

func TestSlowConnectionsStaySlow(t *testing.T) {
	const connections = 3000
	f := newFabric(Spec{Hosts: 2, Gbit: 1, Flow: 1, Slow: 0.25}, testenv.Rand(t), nil)

	counts := map[float64]float64{}
	for ports := range uint32(connections) {
		r := route{to: 1, ports: ports}
		gbit := f.connection(r).gbit
		counts[gbit]++
		require.Equal(t, gbit, f.connection(r).gbit)
	}
	assert.Len(t, counts, 2)
	assert.InDelta(t, 0.25, counts[0.25]/connections, 0.05)
}

// TestDrawnNetworks checks that no mixture of conditions reorders a connection, or lets bytes arrive sooner than
// the slowest link of their route allows. The lower bound of a report relies on the latter.
func TestDrawnNetworks(t *testing.T) {
	random := testenv.Rand(t)
	for range 30 {
		spec := Draw(random.Uint64())
		sends := make([]transmission, 500)
		for i := range sends {
			from := random.IntN(spec.Hosts)
			to := (from + 1 + random.IntN(2)) % spec.Hosts
			r := route{from: from, to: to, ports: random.Uint32N(2)}
			sends[i] = transmission{route: r, size: 1 + random.IntN(mtu), at: time.Duration(i) * time.Microsecond}
		}

		latest := map[route]time.Duration{}
		delivered := map[route]int{}
		for i, at := range arrivals(t, spec, random, sends) {
			if at == lost {
				require.True(t, spec.dropsPackets(), spec.Flags())
				continue
			}

			r := sends[i].route
			require.GreaterOrEqual(t, at, latest[r], spec.Flags())
			latest[r] = at
			delivered[r] += sends[i].size

			delay, gbit := spec.Latency, spec.Gbit
			if spec.crossesSites(r.from, r.to) {
				delay += spec.Distance
				gbit = min(gbit, cmp.Or(spec.Uplink, gbit))
			}
			const rounding = time.Microsecond
			require.LessOrEqual(t, delivered[r], bytesIn(at-delay+rounding, gbit), spec.Flags())
		}
	}
}

// segment returns a TCP packet from port 5 to port 7 of the third host.
func segment(flags byte, payload int) []byte {
	data := make([]byte, virtioHeader+ipHeader+tcpHeader+payload)
	ip := data[virtioHeader:]
	copy(ip, []byte{0: 0x45, 9: unix.IPPROTO_TCP, 19: 3})
	copy(ip[ipHeader:], []byte{1: 5, 3: 7, 12: tcpHeader / 4 << 4, 13: flags})
	return data
}

func TestOnlyAcknowledgmentsOvertake(t *testing.T) {
	const fin, ack = 0x01, 0x10
	for i, data := range [][]byte{segment(ack, 0), segment(ack, 1), segment(ack|fin, 0)} {
		r, onlyAcknowledges := classify(1, data)
		assert.Equal(t, route{from: 1, to: 2, ports: 5<<16 | 7}, r)
		assert.Equal(t, i == 0, onlyAcknowledges, "packet %d", i)
	}
}

func FuzzClassify(f *testing.F) {
	f.Add(segment(0, 1))
	f.Fuzz(func(_ *testing.T, data []byte) {
		for length := range len(data) + 1 {
			classify(0, data[:length])
		}
	})
}
