package hostinfo

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
)

// A cpuDescription holds the numbers of the socket, the cache and the core of a CPU. The cache is -1 if it is
// not listed.
type cpuDescription struct{ socket, cache, core int }

// sysfsOf returns the directory that describes count CPUs.
func sysfsOf(count int, describe func(cpu int) cpuDescription) fstest.MapFS {
	dir := fstest.MapFS{"online": {Data: fmt.Appendf(nil, "0-%d\n", count-1)}}
	for name, key := range map[string]func(cpuDescription) int{
		"topology/core_siblings_list":   func(d cpuDescription) int { return d.socket },
		"topology/thread_siblings_list": func(d cpuDescription) int { return d.core },
		"cache/index3/shared_cpu_list":  func(d cpuDescription) int { return d.cache },
	} {
		siblings := map[int][]string{}
		for cpu := range count {
			k := key(describe(cpu))
			siblings[k] = append(siblings[k], fmt.Sprint(cpu))
		}
		for cpu := range count {
			if k := key(describe(cpu)); k >= 0 {
				dir[fmt.Sprintf("cpu%d/%s", cpu, name)] = &fstest.MapFile{Data: []byte(strings.Join(siblings[k], ",") + "\n")}
			}
		}
	}
	return dir
}

func TestReadCaches(t *testing.T) {
	withThreads := sysfsOf(256, func(cpu int) cpuDescription {
		core := cpu % 128
		return cpuDescription{socket: core / 64, cache: core / 8, core: core}
	})
	want := slices.Concat(slices.Repeat([]Cache{{Socket: 0, Cores: 8}}, 8), slices.Repeat([]Cache{{Socket: 1, Cores: 8}}, 8))
	assert.Equal(t, want, readCaches(withThreads))

	alternatingSockets := sysfsOf(16, func(cpu int) cpuDescription { return cpuDescription{socket: cpu % 2, cache: cpu % 4, core: cpu} })
	assert.Equal(t, []Cache{{0, 4}, {0, 4}, {1, 4}, {1, 4}}, readCaches(alternatingSockets))

	noThirdLevel := sysfsOf(80, func(cpu int) cpuDescription { return cpuDescription{cache: -1, core: cpu} })
	assert.Equal(t, []Cache{{Cores: 80}}, readCaches(noThirdLevel))

	assert.Nil(t, readCaches(fstest.MapFS{}))
	assert.Nil(t, readCaches(fstest.MapFS{"online": {Data: []byte("0-3\n")}}))
}
