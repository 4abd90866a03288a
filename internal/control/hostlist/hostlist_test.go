package hostlist

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestExpand(t *testing.T) {
	for list, want := range map[string]string{
		"login1":                 "login1",
		"n[08-10,3],login1":      "n08 n09 n10 n3 login1",
		"r[1-2]n[9-10]-ib":       "r1n9-ib r1n10-ib r2n9-ib r2n10-ib",
		"leaf:[1-2]":             "leaf:1 leaf:2",
		"n[9223372036854775807]": "n9223372036854775807",
	} {
		got, err := Expand(list)
		assert.NoError(t, err, list)
		assert.Equal(t, strings.Fields(want), got, list)
	}

	for _, list := range []string{"", "a,", "n[1],m[", "n]1[", "n[2-1]", "n[1,]"} {
		_, err := Expand(list)
		assert.Error(t, err, list)
	}
}

func TestExpandLimit(t *testing.T) {
	testenv.Long(t)
	_, err := Expand("n[1-9999999999]")
	assert.Error(t, err, "too long a range")
	_, err = Expand(strings.Repeat("n,", maxHosts) + "n")
	assert.Error(t, err, "too many names")
}

func TestFirst(t *testing.T) {
	for list, want := range map[string]string{
		"login1":                   "login1",
		"a,b":                      "a",
		"node[01-03,07],login1":    "node01",
		"node[7,1-3]":              "node7",
		"rack[1-2]node[03-04]":     "rack1node03",
		"n[1-2]-ib.example.org":    "n1-ib.example.org",
		"n[1],m[":                  "n1", // the invalid entry is never parsed
		"10.0.0.1,10.0.0.2":        "10.0.0.1",
		"a_b-c[0000-0001].d[5],x1": "a_b-c0000.d5",
	} {
		if got, err := First(list); err != nil || got != want {
			t.Errorf("%q: got %q, %v; want %q", list, got, err, want)
		}
	}

	for _, list := range []string{"", ",a", "n[", "n[]", "n[a-b]", "n[1-]", "n[-1]", "n[1[2]]", "n]", "a b", "(null)", "n[,1]"} {
		if got, err := First(list); err == nil {
			t.Errorf("First(%q) = %q, want an error", list, got)
		}
	}
}

func FuzzFirst(f *testing.F) {
	f.Add("node[01-03,07],login1")
	f.Add("r[1-2]n[3]-ib")
	f.Fuzz(func(t *testing.T, list string) {
		host, err := First(list)
		if err != nil {
			return
		}
		if host == "" || strings.ContainsAny(host, "[], ") || len(host) > len(list) {
			t.Fatalf("First(%q) = %q, want a single host name", list, host)
		}
		if again, err := First(host); err != nil || again != host {
			t.Fatalf("%q begins with %q, which begins with %q, %v", list, host, again, err)
		}
	})
}
