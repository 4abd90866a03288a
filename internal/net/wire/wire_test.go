package wire

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestFrameRoundTrip(t *testing.T) {
	for _, f := range []Frame{
		{Kind: Data, Job: 7, Seq: 1, Tag: 2, Len: 0},
		{Kind: Data, Job: 7, Seq: 1<<32 - 1, Tag: 1<<32 - 1, Len: MaxPayload},
		{Kind: Data, Ahead: true, Job: 7},
		{Kind: Bye, Job: 7},
		{Kind: Truncated, Job: 7, Tag: 9},
	} {
		var b [FrameSize]byte
		f.Put(b[:])
		got, err := ParseFrame(b[:], 7)
		if err != nil || got != f {
			t.Errorf("round trip of %+v gave %+v, %v", f, got, err)
		}
	}
}

func TestParseFrameRejectsMalformed(t *testing.T) {
	var good [FrameSize]byte
	Frame{Kind: Data, Job: 7, Len: 5}.Put(good[:])
	_, err := ParseFrame(good[:], 8)
	assert.ErrorIs(t, err, ErrMalformed, "another job's frame")

	// These bytes hold the magic (0 to 3), the version (4), the kind (5), the top of the length (27)
	// and reserved zeros (6, 7 and 28 to 31).
	for _, i := range []int{0, 1, 2, 3, 4, 5, 6, 7, 27, 28, 31} {
		b := good
		b[i] ^= 0x80
		if f, err := ParseFrame(b[:], 7); err == nil {
			t.Errorf("byte %d changed, still parsed as %+v", i, f)
		}
	}

	b := good
	b[5] = byte(Bye) // the kind
	_, err = ParseFrame(b[:], 7)
	assert.Error(t, err, "a Bye frame with a payload was accepted")
}

func TestHello(t *testing.T) {
	h := Hello{Job: 3, WorldSize: 4, From: 1, To: 2, Index: 5}
	var b [HelloSize]byte
	h.Put(b[:])
	got, err := ParseHello(b[:])
	if err != nil || got != h {
		t.Fatalf("round trip gave %+v, %v", got, err)
	}

	for _, bad := range []Hello{
		{WorldSize: 4, From: 4, To: 1},
		{WorldSize: 4, From: 1, To: 4},
		{WorldSize: 4, From: 1, To: 1},
	} {
		bad.Put(b[:])
		_, err := ParseHello(b[:])
		assert.ErrorIs(t, err, ErrMalformed, bad)
	}
}

func TestFingerprint(t *testing.T) {
	f := Fingerprint{Seq: 812, Bytes: 1 << 40, Plan: 99, Collective: 1, Caller: Grow, Type: 9, Op: OpName("sum")}
	var b [FingerprintSize]byte
	f.Put(b[:])
	got, err := ParseFingerprint(b[:])
	if err != nil || got != f || got.OpString() != "sum" {
		t.Fatalf("round trip gave %+v, %v", got, err)
	}

	b[4]++ // the version
	_, err = ParseFingerprint(b[:])
	assert.ErrorIs(t, err, ErrMalformed, "other version")
}

// TestOpName checks that long names, including non-ASCII ones, stay distinct after truncation.
func TestOpName(t *testing.T) {
	for _, long := range []string{strings.Repeat("a", MaxOpName), strings.Repeat("和", MaxOpName)} {
		assert.NotEqual(t, OpName(long+"1"), OpName(long+"2"))
	}
}

func FuzzParseFrame(f *testing.F) {
	var b [FrameSize]byte
	for _, ahead := range []bool{false, true} {
		Frame{Kind: Data, Ahead: ahead, Job: 7, Len: 5}.Put(b[:])
		f.Add(bytes.Clone(b[:]))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) < FrameSize {
			return
		}
		fr, err := ParseFrame(in, 7)
		if err != nil {
			return
		}

		var out [FrameSize]byte
		fr.Put(out[:])
		if !bytes.Equal(out[:], in[:FrameSize]) {
			t.Fatalf("parsed %x, encodes as %x", in[:FrameSize], out)
		}
	})
}

func FuzzParseHello(f *testing.F) {
	var b [HelloSize]byte
	Hello{Job: 7, WorldSize: 2, From: 1}.Put(b[:])
	f.Add(b[:])
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) < HelloSize {
			return
		}
		h, err := ParseHello(in)
		if err != nil {
			return
		}

		var out [HelloSize]byte
		h.Put(out[:])
		if !bytes.Equal(out[:], in[:HelloSize]) {
			t.Fatalf("parsed %x, encodes as %x", in[:HelloSize], out)
		}
	})
}

func FuzzParseFingerprint(f *testing.F) {
	var b [FingerprintSize]byte
	Fingerprint{Seq: 7, Op: OpName("max")}.Put(b[:])
	f.Add(b[:])
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) < FingerprintSize {
			return
		}
		fp, err := ParseFingerprint(in)
		if err != nil {
			return
		}

		// The parser ignores reserved bits, so compare the fields instead of the bytes.
		var out [FingerprintSize]byte
		fp.Put(out[:])
		again, err := ParseFingerprint(out[:])
		if err != nil || again != fp {
			t.Fatalf("parsed %+v, again %+v, %v", fp, again, err)
		}
	})
}

func FuzzReadNotice(f *testing.F) {
	f.Add(AppendNotice(nil, []byte("notice")))
	f.Add(AppendNotice(nil, make([]byte, MaxNotice+1)))
	f.Fuzz(func(t *testing.T, in []byte) {
		notice, err := ReadNotice(bytes.NewReader(in))
		if err != nil {
			return
		}
		if len(notice) > MaxNotice || !bytes.HasPrefix(in, AppendNotice(nil, notice)) {
			t.Fatalf("parsed %.64x as a notice of %d bytes", in, len(notice))
		}
	})
}
