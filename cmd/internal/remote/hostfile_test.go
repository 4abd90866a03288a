package remote

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestParseHosts(t *testing.T) {
	valid := map[string]Layout{
		"a,b,c":                {{"a", 1}, {"b", 1}, {"c", 1}},
		"a:4, me@b.example:2":  {{"a", 4}, {"me@b.example", 2}},
		"a,b,a:2":              {{"a", 3}, {"b", 1}},
		"me@corp@a":            {{"me@corp@a", 1}},
		"10.0.0.1:2,fd00::1:2": {{"10.0.0.1", 2}, {"fd00::1:2", 1}},
		"me@[fd00::1]:2,[::1]": {{"me@fd00::1", 2}, {"::1", 1}},
	}
	for list, want := range valid {
		layout, err := ParseHosts(list)
		assert.NoError(t, err, list)
		assert.Equal(t, want, layout, list)
	}

	invalid := []string{"", "a,,b", "a:", "a:0", "a:-1", "a:x", "a:2222", "a:1:2", "@a", "me@", "a b", "a;b", "$(a)", "a[1-2]",
		"-oProxyCommand=x", "-a", "me@-a", "-me@a", "[-a]"}
	for _, list := range invalid {
		_, err := ParseHosts(list)
		assert.Error(t, err, list)
	}
}

const exampleHostfile = "# two racks\n\na slots=4 # the first\r\n\tb:2\nme@c\nd slots = 2 max_slots=8\ne max-slots=3\na"

func TestParseHostfile(t *testing.T) {
	layout, err := ParseHostfile(exampleHostfile)
	require.NoError(t, err)
	assert.Equal(t, Layout{{"a", 5}, {"b", 2}, {"me@c", 1}, {"d", 2}, {"e", 3}}, layout)

	errors := map[string]string{
		"# nothing":             "lists no host",
		"a\n-b":                 `line 2: invalid host "-b"`,
		"a slots=0":             "invalid number of slots",
		"a:2 slots=2":           "given twice",
		"a slots=3 max_slots=2": "at most its max_slots of 2",
		"a port=22":             "~/.ssh/config",
		"a b":                   `unknown setting "b"`,
	}
	for text, want := range errors {
		_, err := ParseHostfile(text)
		assert.ErrorContains(t, err, want, text)
	}
}

// FuzzParseHostfile checks that accepted names are safe to pass to ssh, and that both notations express
// every accepted layout.
func FuzzParseHostfile(f *testing.F) {
	f.Add(exampleHostfile)
	f.Add("me@[fe80::1%eth0]:2\n::1 slots=1")
	f.Fuzz(func(t *testing.T, text string) {
		layout, err := ParseHostfile(text)
		if err != nil {
			return
		}

		var lines, items []string
		for _, e := range layout {
			user, host := splitUser(e.Name)
			require.Positive(t, e.Slots)
			require.NotEmpty(t, host)
			require.False(t, e.Name[0] == '-' || host[0] == '-', e.Name)
			require.False(t, strings.ContainsAny(e.Name, " \t\n'\"`$\\;&|<>()*?,/"), e.Name)
			for range e.Slots {
				lines = append(lines, e.Name)
				items = append(items, fmt.Sprintf("%s[%s]:1", user, host))
			}
		}

		again, err := ParseHostfile(strings.Join(lines, "\n"))
		require.NoError(t, err)
		require.Equal(t, layout, again)
		again, err = ParseHosts(strings.Join(items, ","))
		require.NoError(t, err)
		require.Equal(t, layout, again)
	})
}

func TestIsLocal(t *testing.T) {
	hostname, err := os.Hostname()
	require.NoError(t, err)

	for _, name := range []string{"localhost", "127.0.0.1", "::1", hostname} {
		assert.True(t, Entry{Name: name}.IsLocal(), name)
	}
	for _, name := range []string{"me@localhost", "203.0.113.7", hostname + "x"} {
		assert.False(t, Entry{Name: name}.IsLocal(), name)
	}
}

// The characters that csh or fish interpret within single quotes.
func TestBootstrapSuitsAllLoginShells(t *testing.T) {
	assert.False(t, strings.ContainsAny(bootstrap, `'\!`))
}
