package rdzv

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"unicode"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

func TestFrameRoundTrip(t *testing.T) {
	for _, f := range []frame{
		{id: 1, op: opPut, key: "k", value: []byte("v")},
		{id: 1<<32 - 1, op: opClosed, value: []byte{}},
		{op: opPut, number: -1, lease: 1 << 62, key: strings.Repeat("k", MaxKey), value: make([]byte, MaxValue)},
	} {
		got, err := readFrame(bytes.NewReader(f.bytes()))
		assert.NoError(t, err, "op %d", f.op)
		assert.True(t, reflect.DeepEqual(got, f), "op %d", f.op) // assert.Equal would print 1 MiB
	}
}

// rawHeader has the fields of a header that readHeader validates.
type rawHeader struct {
	op          op
	reserved    byte
	keyLength   uint16
	valueLength uint32
}

// bytes encodes h with ID 1, even if it is invalid.
func (h rawHeader) bytes() []byte {
	b := make([]byte, headerSize)
	binary.BigEndian.PutUint32(b, 1)
	b[4] = byte(h.op)
	b[5] = h.reserved
	binary.BigEndian.PutUint16(b[6:], h.keyLength)
	binary.BigEndian.PutUint32(b[8:], h.valueLength)
	return b
}

func TestFrameLimits(t *testing.T) {
	for name, h := range map[string]rawHeader{
		"op 0":        {op: 0},
		"op unknown":  {op: opEnd},
		"reserved":    {op: opHello, reserved: 1},
		"long key":    {op: opHello, keyLength: MaxKey + 1},
		"large value": {op: opHello, keyLength: 1, valueLength: 0xffff0000}, // negative as an int32
	} {
		_, err := readFrame(bytes.NewReader(h.bytes()))
		assert.ErrorIs(t, err, errFrame, name)
	}
}

func TestTruncatedFrame(t *testing.T) {
	whole := frame{op: opPut, key: "key", value: []byte("value")}.bytes()
	for n := range len(whole) {
		_, err := readFrame(bytes.NewReader(whole[:n]))
		assert.Error(t, err, "%d of %d bytes", n, len(whole))
		if n > 0 && err == io.EOF {
			t.Errorf("%d of %d bytes: got io.EOF, which means a frame boundary", n, len(whole))
		}
	}
}

// recordingReader reads from unread and records the largest buffer passed to Read.
type recordingReader struct {
	unread  []byte
	largest int
}

func (r *recordingReader) Read(p []byte) (int, error) {
	r.largest = max(r.largest, len(p))
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	if n == 0 {
		return 0, errors.New("no more")
	}
	return n, nil
}

// The buffer must grow with the bytes that have arrived, not with the length in the header.
func TestFrameAllocatesIncrementally(t *testing.T) {
	whole := frame{op: opPut, key: "key", value: make([]byte, MaxValue)}.bytes()
	for _, received := range []int{headerSize, headerSize + 5000, headerSize + 100000} {
		r := &recordingReader{unread: whole[:received]}
		_, err := readFrame(r)
		assert.Error(t, err, "accepted a frame truncated to %d bytes", received)

		limit := max(firstRead, 2*received)
		assert.LessOrEqual(t, r.largest, limit, "size of the read buffer after %d bytes", received)
	}
}

// A frame that decodes must encode to the same bytes.
func FuzzFrame(f *testing.F) {
	f.Add(frame{id: 7, op: opPut, key: "k", value: []byte("v")}.bytes())
	hugeLengths := rawHeader{op: opHello, keyLength: MaxKey + 1, valueLength: 1<<32 - 1}
	f.Add(append(hugeLengths.bytes(), 0))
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

// Whatever a peer sends, the error that quotes it must be printable and of limited length.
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
		peer, _, err := readHello(local)
		if err != nil {
			return
		}

		text := peer.inUseError("port 1", "mine").Error()
		if i := strings.IndexFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }); i >= 0 {
			t.Fatalf("%q is not printable at %d", text, i)
		}
		require.LessOrEqual(t, len(text), 6000, "length of %q", text)
	})
}

// Arbitrary requests must not crash or block the server.
func FuzzSession(f *testing.F) {
	// The seed grants lease 1, watches and writes key k with it, and then ends the lease and the watch.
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
			_, err := auth.Client(conn, auth.Config{Protocol: protocol})
			require.NoError(t, err)
			_, err = new(storeDialer).handshake(conn, endpoint{})
			assert.NoError(t, err)

			go io.Copy(io.Discard, conn)
			conn.Write(b)
			synctest.Wait()

			// Another client must still get an answer.
			other := n.dial()
			held(t, other)
		})
	})
}
