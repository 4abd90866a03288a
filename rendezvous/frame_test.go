package rendezvous

import (
	"bytes"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"unicode"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

func TestFrameRoundTrip(t *testing.T) {
	for _, f := range []frame{
		{id: 1, op: opPut, key: "k", value: []byte("v")},
		{id: 1<<32 - 1, op: opClosed, value: []byte{}},
		{op: opPut, number: -1, lease: 1 << 62, key: strings.Repeat("k", MaxKey), value: make([]byte, MaxValue)},
	} {
		got, err := readFrame(bytes.NewReader(f.bytes()))
		if err != nil || !reflect.DeepEqual(got, f) {
			t.Errorf("op %d: %v", f.op, err)
		}
	}
}

func TestFrameLimits(t *testing.T) {
	header := func(op, reserved, keyHi, keyLo, v3, v2 byte) []byte {
		return []byte{0, 0, 0, 1, op, reserved, keyHi, keyLo, v3, v2, headerSize - 1: 0}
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
	whole := frame{op: opPut, key: "key", value: []byte("value")}.bytes()
	for n := range whole {
		_, err := readFrame(bytes.NewReader(whole[:n]))
		if err == nil || n > 0 && err == io.EOF {
			t.Errorf("%d of %d bytes: %v", n, len(whole), err)
		}
	}
}

func FuzzFrame(f *testing.F) {
	f.Add(frame{id: 7, op: opPut, key: "k", value: []byte("v")}.bytes())
	f.Add([]byte{0, 0, 0, 1, 1, 0, 1, 1, 0xff, 0xff, 0xff, 0xff, headerSize: 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := readFrame(bytes.NewReader(b))
		if err != nil {
			return
		}
		if again := got.bytes(); !bytes.Equal(again, b[:len(again)]) {
			t.Fatalf("%x re-encoded as %x", b, again)
		}
	})
}

func FuzzHello(f *testing.F) {
	f.Add(frame{op: opHello, value: []byte(`{"job":"job","name":"rank 3","pid":1}`)}.bytes())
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

// Arbitrary requests must not crash or block the server.
func FuzzSession(f *testing.F) {
	var seed []byte
	for _, o := range []op{opGrant, opWatch, opPut, opCommit, opList, opRenew, opCond, opDeletePrefix, opCommit, opRevoke, opCancel} {
		seed = append(seed, frame{id: 1, op: o, key: "k", lease: 1, number: 2}.bytes()...)
	}
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			conn, _ := n.connect(t.Context())
			defer conn.Close()
			if _, err := auth.Client(conn, auth.Config{Protocol: protocol}); err != nil {
				t.Fatal(err)
			}
			_, err := new(storeDialer).handshake(conn, endpoint{})
			assert.NoError(t, err)
			go io.Copy(io.Discard, conn)
			conn.Write(b)
			synctest.Wait()
			held(t, n.dial())
		})
	})
}
