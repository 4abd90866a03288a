package text

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/internal/input"
)

func TestDecode(t *testing.T) {
	for data, want := range map[string]string{
		"aé":                     "aé",
		"\uFEFFaé":               "aé",
		"\xff\xfea\x00\xe9\x00":  "aé",
		"\xfe\xff\x00a\x00\xe9":  "aé",
		"not UTF-8, kept: \xe9!": "not UTF-8, kept: \xe9!",
		"":                       "",
	} {
		got, err := Decode([]byte(data))
		require.NoError(t, err)
		assert.Equal(t, want, string(got))
	}
}

func TestDecodeYAML(t *testing.T) {
	var v struct{ A int }
	require.NoError(t, DecodeYAML([]byte("---\na: 1\n---\n"), &v))
	require.NoError(t, DecodeYAML(nil, &v))
	assert.Equal(t, 1, v.A)

	assert.ErrorContains(t, DecodeYAML([]byte("b: 1"), &v), "field b")
	assert.ErrorIs(t, DecodeYAML([]byte("a: 1\n---\n---\na: 2"), &v), input.ErrFurtherDocument)
}

func TestAliases(t *testing.T) {
	next := func(text string) error {
		_, err := NextDocument(yaml.NewDecoder(strings.NewReader(text)))
		return err
	}
	long := "a: &a " + strings.Repeat("x", 1<<20) + "\n"

	assert.NoError(t, next(long+"b: [*a, *a]"))
	assert.ErrorIs(t, next(long+"b: ["+strings.Repeat("*a,", 40)+"]"), input.ErrTooLarge)
	assert.ErrorIs(t, next(long+"b: &b ["+strings.Repeat("*a,", 8)+"]\nc: ["+strings.Repeat("*b,", 8)+"]"), input.ErrTooLarge)
}
