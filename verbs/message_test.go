package verbs

import (
	"bytes"
	"testing"
)

func FuzzMessage(f *testing.F) {
	var b [messageSize]byte
	message{msgCredit, 1, 2, 3, 4, 5}.put(&b)
	f.Add(b[:])
	f.Fuzz(func(t *testing.T, in []byte) {
		m, err := parseMessage(in)
		if err != nil {
			return
		}
		var out [messageSize]byte
		if m.put(&out); !bytes.Equal(out[:], in) {
			t.Errorf("round trip of %x gave %x", in, out)
		}
	})
}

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
		if again, err := parseQPInfo(out); err != nil || again != info {
			t.Errorf("round trip of %+v gave %+v, %v", info, again, err)
		}
	})
}
