package verbs

import (
	"bytes"
	"testing"
)

// A message that parses must encode to the same bytes, so the parser ignores none of them.
func FuzzMessage(f *testing.F) {
	var b [messageSize]byte
	seed := message{kind: msgCredit, ahead: true, seq: 1, tag: 2, n: 3, rkey: 4, addr: 5}
	seed.put(&b)
	f.Add(b[:])

	f.Fuzz(func(t *testing.T, in []byte) {
		m, err := parseMessage(in)
		if err != nil {
			return
		}

		var out [messageSize]byte
		m.put(&out)
		if !bytes.Equal(out[:], in) {
			t.Errorf("round trip of %x gave %x", in, out)
		}
	})
}

// The parser ignores the reserved bytes of a qpInfo, so the round trip compares the parsed values.
func FuzzQPInfo(f *testing.F) {
	b := make([]byte, qpInfoSize)
	info := qpInfo{qpn: 17, psn: 99, gid: [16]byte{1, 2}, lid: 3, mtu: 3, ready: true}
	info.put(b)
	f.Add(b)

	f.Fuzz(func(t *testing.T, in []byte) {
		info, err := parseQPInfo(in)
		if err != nil {
			return
		}

		out := make([]byte, qpInfoSize)
		info.put(out)
		again, err := parseQPInfo(out)
		if err != nil || again != info {
			t.Errorf("round trip of %+v gave %+v, %v", info, again, err)
		}
	})
}
