package allreduce

import (
	"reflect"
	"testing"
)

// TestSelectTransports checks which transport provides shared memory and how ranks are grouped into
// hosts: by shared memory, then by machine, then by host name.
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
		"second connects more": {ranks([]string{"one", "two", "net"}, x, x, y, y), "two", []int{4}},
		"both connect all":     {ranks([]string{"one", "two", "net"}, x, x), "one", []int{2}},
		"first connects more":  {ranks([]string{"two", "one", "net"}, x, x, y, y), "two", []int{4}},
		"no shared memory":     {ranks([]string{"net"}, nil, nil, nil), "", []int{2, 1}},
		"one rank per host":    {ranks([]string{"one", "net"}, x, y), "", []int{1, 1}},
	} {
		l, err := selectTransports(c.ms)
		if err != nil || l.memory != c.memory || !reflect.DeepEqual(l.ranksPerHost(), c.perHost) {
			t.Errorf("%s: %+v, %v; want %q and %v", name, l, err, c.memory, c.perHost)
		}
	}
}
