package emulate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"golang.org/x/sys/unix"
)

// TestFabric sends packets that take 1 ms each on links with a delay of 10 ms.
func TestFabric(t *testing.T) {
	type send struct {
		from, to    int
		at, arrives time.Duration // in milliseconds
		express     bool
	}
	cases := map[string][]send{
		"a link is serial":        {{to: 1, arrives: 11}, {to: 1, arrives: 12}, {to: 1, at: 1, arrives: 13}},
		"idle time is not saved":  {{to: 1, arrives: 11}, {to: 1, at: 5, arrives: 16}, {to: 2, at: 5, arrives: 17}},
		"links are full duplex":   {{to: 1, arrives: 11}, {from: 1, to: 0, arrives: 11}},
		"the switch never blocks": {{to: 1, arrives: 11}, {from: 2, to: 3, arrives: 11}},
		"incast":                  {{from: 1, arrives: 11}, {from: 1, arrives: 13}, {from: 2, arrives: 12}},
		"destinations alternate":  {{to: 1, arrives: 11}, {to: 1, arrives: 13}, {to: 1, arrives: 14}, {to: 2, arrives: 12}},
		"express":                 {{to: 1, arrives: 11}, {to: 1, express: true, arrives: 10}, {to: 1, arrives: 12}},
	}
	for name, sends := range cases {
		f := newFabric(4, Link{Gbit: 1, Delay: 10 * time.Millisecond})
		want := map[*packet]time.Duration{}
		var now time.Duration
		for _, s := range sends {
			p := &packet{data: make([]byte, 125_000), to: s.to}
			want[p] = s.arrives * time.Millisecond
			now = s.at * time.Millisecond
			if s.express {
				f.sendExpress(p, now)
			} else {
				f.send(s.from, p, now)
			}
		}

		for now != never {
			p, retry := f.receive(now)
			if p != nil {
				assert.Equal(t, want[p], now, name)
				delete(want, p)
			}
			now = retry
		}
		assert.Zero(t, len(want), "%s: lost packets", name)
	}
}

// segment returns a TCP packet for the third host.
func segment(flags byte, payload int) []byte {
	data := make([]byte, virtioHeader+ipHeader+tcpHeader+payload)
	ip := data[virtioHeader:]
	copy(ip, []byte{0: 0x45, 9: unix.IPPROTO_TCP, 19: 3})
	copy(ip[ipHeader:], []byte{12: tcpHeader / 4 << 4, 13: flags})
	return data
}

func TestOnlyAcknowledgmentsOvertake(t *testing.T) {
	const fin, ack = 0x01, 0x10
	for i, data := range [][]byte{segment(ack, 0), segment(ack, 1), segment(ack|fin, 0)} {
		to, onlyAcknowledges := classify(data)
		assert.Equal(t, 2, to)
		assert.Equal(t, i == 0, onlyAcknowledges, "packet %d", i)
	}
}

func FuzzClassify(f *testing.F) {
	f.Add(segment(0, 1))
	f.Fuzz(func(_ *testing.T, data []byte) {
		for length := range len(data) + 1 {
			classify(data[:length])
		}
	})
}
