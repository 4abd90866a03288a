package rendezvous

import (
	"bytes"
	"io"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/assert"
)

func TestFrameRoundTrip(t *testing.T) {
	for _, f := range []frame{
		{id: 1, op: opPut, key: "k", value: []byte("v")},
		{id: 1<<32 - 1, op: opClosed, value: []byte{}},
		{op: opOnDisconnect, key: strings.Repeat("k", MaxKey), value: make([]byte, MaxValue)},
	} {
		got, err := readFrame(bytes.NewReader(frameBytes(f)))
		if err != nil || !reflect.DeepEqual(got, f) {
			t.Errorf("op %d: %v", f.op, err)
		}
	}
}

func TestFrameLimits(t *testing.T) {
	header := func(op, reserved, keyHi, keyLo, v3, v2 byte) []byte {
		return []byte{0, 0, 0, 1, op, reserved, keyHi, keyLo, v3, v2, 0, 0}
	}
	for name, b := range map[string][]byte{
		"op 0":        header(0, 0, 0, 0, 0, 0),
		"op unknown":  header(byte(opEnd), 0, 0, 0, 0, 0),
		"reserved":    header(1, 1, 0, 0, 0, 0),
		"long key":    header(1, 0, 1, 1, 0, 0),
		"large value": header(1, 0, 0, 1, 0xff, 0xff),
	} {
		_, err := readFrame(bytes.NewReader(b))
		assert.ErrorIs(t, err, errFrame, name)
	}
}

func TestTruncatedFrame(t *testing.T) {
	whole := frameBytes(frame{op: opPut, key: "key", value: []byte("value")})
	for n := range whole {
		_, err := readFrame(bytes.NewReader(whole[:n]))
		if err == nil || n > 0 && err == io.EOF {
			t.Errorf("%d of %d bytes: %v", n, len(whole), err)
		}
	}
}

func TestLongListIsRefused(t *testing.T) {
	keys := slices.Repeat([]string{strings.Repeat("k", MaxKey)}, MaxValue/MaxKey)
	_, err := packKeys(keys)
	assert.ErrorIs(t, err, ErrTooLarge)
}

func FuzzFrame(f *testing.F) {
	f.Add(frameBytes(frame{id: 7, op: opPut, key: "k", value: []byte("v")}))
	f.Add([]byte{0, 0, 0, 1, 1, 0, 1, 1, 0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := readFrame(bytes.NewReader(b))
		if err != nil {
			return
		}
		if again := frameBytes(got); !bytes.Equal(again, b[:len(again)]) {
			t.Fatalf("%x re-encoded as %x", b, again)
		}
	})
}

func FuzzKeys(f *testing.F) {
	f.Add([]byte("\x00\x01a\x00\x02bc"))
	f.Fuzz(func(t *testing.T, b []byte) {
		keys, err := unpackKeys(b)
		if err != nil {
			return
		}
		if again, err := packKeys(keys); err != nil || !bytes.Equal(again, b) {
			t.Fatalf("%x decoded as %q, %v", b, keys, err)
		}
	})
}

func FuzzHello(f *testing.F) {
	f.Add(frame{op: opHello, value: newHello("job", "rank 3").encode()}.bytes())
	f.Add(frame{op: opInUse, value: []byte(`{"job":"\n","since":1e99}`)}.bytes())
	f.Add(frame{op: opDrop, value: []byte("\x1b[31m")}.bytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		local, remote := net.Pipe()
		defer local.Close()
		go func() {
			remote.Write(b)
			remote.Close()
		}()
		g, _, err := readHello(local)
		if err != nil {
			return
		}
		text := g.inUseError("port 1", "mine").Error()
		if i := strings.IndexFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }); i >= 0 || len(text) > 6000 {
			t.Fatalf("%q at %d", text, i)
		}
	})
}

func FuzzUnpack(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x01a\x00\x00\x00\x00"), 2)
	f.Fuzz(func(t *testing.T, b []byte, n int) {
		values, err := unpack(b, n)
		if err != nil {
			return
		}
		if again := (&watchResult{values: values}).pack(); !bytes.Equal(again, b) || len(values) != n {
			t.Fatalf("%x decoded as %x", b, values)
		}
	})
}

func TestParseDisconnect(t *testing.T) {
	for _, reason := range []disconnectReason{reasonExited, reasonTimeout, reasonProtocol} {
		value, exited, text := ParseDisconnect(disconnectEntry([]byte("a\nb"), reason))
		if string(value) != "a\nb" || exited != (reason == reasonExited) || text != string(reason) || len(reason) >= maxReason {
			t.Errorf("%s: got %q, %v, %q", reason, value, exited, text)
		}
	}
	for _, entry := range []string{"", "a", "a\nits process ended.", string(reasonExited)} {
		if value, exited, reason := ParseDisconnect([]byte(entry)); string(value) != entry || exited || reason != "" {
			t.Errorf("%q: got %q, %v, %q", entry, value, exited, reason)
		}
	}
}
