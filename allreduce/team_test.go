package allreduce

import (
	"reflect"
	"testing"
)

// TestSelectTransports: the ranks of a host are counted as they share memory, over the transport
// that is used for that; else by where transports place them, else by name.
func TestSelectTransports(t *testing.T) {
	ranks := func(names []string, localities ...map[string]string) (ms []member) {
		for i, p := range localities {
			m := member{Host: []string{"a", "a", "b", "b"}[i], Machine: p["one"]}
			for _, n := range names {
				m.Transports = append(m.Transports, endpoint{n, "somewhere", p[n]})
			}
			ms = append(ms, m)
		}
		return ms
	}
	x, y := map[string]string{"one": "x", "two": "z"}, map[string]string{"one": "y", "two": "z"}
	for name, c := range map[string]struct {
		ms      []member
		memory  string
		perHost []int
	}{
		"two that share memory, the first in pairs": {ranks([]string{"one", "two", "net"}, x, x, y, y), "two", []int{4}},
		"both join all":   {ranks([]string{"one", "two", "net"}, x, x), "one", []int{2}},
		"the other first": {ranks([]string{"two", "one", "net"}, x, x, y, y), "two", []int{4}},
		"none, by name":   {ranks([]string{"net"}, nil, nil, nil), "", []int{2, 1}},
		"each on its own": {ranks([]string{"one", "net"}, x, y), "", []int{1, 1}},
	} {
		l, err := selectTransports(c.ms)
		if err != nil || l.memory != c.memory || !reflect.DeepEqual(l.ranksPerHost(), c.perHost) {
			t.Errorf("%s: %+v, %v; want %q and %v", name, l, err, c.memory, c.perHost)
		}
	}
}
