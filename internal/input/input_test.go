package input

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestReadUpToLimit(t *testing.T) {
	random := testenv.Rand(t)
	path := filepath.Join(testenv.TempDir(t), "file")

	for range 50 {
		kind := Kind{name: "a test", maxBytes: 1 << (4 + random.IntN(14))}
		size := []int{0, random.IntN(kind.maxBytes), kind.maxBytes, kind.maxBytes + 1}[random.IntN(4)]
		want := make([]byte, size)
		for i := range want {
			want[i] = byte(random.Uint32())
		}
		require.NoError(t, os.WriteFile(path, want, 0o600))

		fromFile, fileErr := kind.ReadFile(path)
		fromStream, streamErr := kind.Read(iotest.DataErrReader(iotest.HalfReader(bytes.NewReader(want))))
		if size > kind.maxBytes {
			assert.ErrorContains(t, fileErr, path)
			assert.ErrorIs(t, fileErr, ErrTooLarge)
			assert.ErrorIs(t, streamErr, ErrTooLarge)
			continue
		}
		require.NoError(t, errors.Join(fileErr, streamErr))
		assert.True(t, bytes.Equal(want, fromFile) && bytes.Equal(want, fromStream), "%d bytes", size)
	}
}

type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

func TestEndlessInputNeedsOnlyItsLimit(t *testing.T) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := Description.Read(endless{})
	runtime.ReadMemStats(&after)

	assert.ErrorContains(t, err, "the limit for a description is 64 MiB")
	assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(Description.maxBytes+16<<20))
}

func TestTruncatedStreamIsAnError(t *testing.T) {
	_, err := Data.Read(io.MultiReader(bytes.NewReader([]byte("a")), iotest.ErrReader(io.ErrUnexpectedEOF)))
	assert.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

func TestDecodeJSON(t *testing.T) {
	var v struct{ A int }
	require.NoError(t, DecodeJSON([]byte("\uFEFF{\"A\": 1}\r\n\r\n"), &v))
	assert.Equal(t, 1, v.A)

	assert.ErrorContains(t, DecodeJSON([]byte(`{"B": 1}`), &v), `"B"`)
	assert.EqualError(t, DecodeJSON([]byte(`[]`), &v), "found an array, want an object")
	assert.EqualError(t, UnmarshalJSON([]byte(`[]`), &v), "found an array, want an object")
	assert.ErrorIs(t, DecodeJSON([]byte(`{"A": 1} {"A": 2}`), &v), ErrFurtherDocument)
	assert.ErrorIs(t, DecodeJSON([]byte(`{"A": 1}}`), &v), ErrFurtherDocument)
}

func TestDecodeJSONRejectsRepeatedKeys(t *testing.T) {
	var v any
	assert.NoError(t, DecodeJSON([]byte(`{"a": {"a": "a", "b": []}, "b": [{"a": 1}, {"a": 1}, "b", "b"]}`), &v))
	for _, text := range []string{`{"a": 1, "a": 1}`, `{"a": {}, "b": 1, "\u0061": 2}`, `[1, {"b": {"a": [], "a": null}}]`} {
		assert.ErrorContains(t, DecodeJSON([]byte(text), &v), `key "a" twice`, text)
	}
}

func TestKeysThatDifferInCase(t *testing.T) {
	type inner struct {
		Ranks int `json:"ranks,omitempty"`
	}
	type outer struct {
		inner
		List   []*inner
		Labels map[string]inner
	}

	for _, decode := range []func([]byte, any) error{DecodeJSON, UnmarshalJSON} {
		for _, object := range []string{`%s`, `{"list": [{}, %s]}`, `{"labels": {"a": %s}}`} {
			for _, key := range []string{"Ranks", "rankſ"} {
				text := strings.Replace(object, "%s", `{"ranks": 1, "`+key+`": 2}`, 1)
				assert.ErrorContains(t, decode([]byte(text), new(outer)), `"ranks" and "`+key+`"`, text)
			}
		}
		assert.NoError(t, decode([]byte(`{"RANKS": 1, "labels": {"a": {}, "A": {}}}`), new(outer)))
	}
	assert.NoError(t, UnmarshalJSON([]byte(`{"other": {"a": 1e999}, "Other": 2, "ranks": 1}`), new(outer)))
}
