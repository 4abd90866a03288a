package hostinfo

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync"
)

// A Cache describes the cores that share a last-level cache.
type Cache struct {
	// Socket numbers the sockets from 0, in the order of their first CPUs.
	Socket int
	// Cores is the number of cores, not counting further hardware threads. It is at least 1.
	Cores int
}

// Caches returns the last-level caches of the machine, whatever this process may use of them, or nil if the
// system does not reveal them. They are ordered by socket and then by CPU number, which is the order in
// which launchers number cores. The caller must not modify the result.
func Caches() []Cache { return caches() }

var caches = sync.OnceValue(func() []Cache { return readCaches(os.DirFS("/sys/devices/system/cpu")) })

// AssignCaches returns, for each of the ranks of a host, the index in caches of the one that it has if a launcher
// binds the ranks to consecutive cores. With more ranks than cores, consecutive ones take the hardware threads of
// a core. It returns nil if there are no cores.
func AssignCaches(caches []Cache, ranks int) []int {
	var byCore []int // of the cores in use
	for i, cache := range caches {
		for range min(cache.Cores, ranks-len(byCore)) {
			byCore = append(byCore, i)
		}
	}
	if byCore == nil {
		return nil
	}

	byRank := make([]int, ranks)
	for rank := range byRank {
		byRank[rank] = byCore[rank*len(byCore)/ranks]
	}
	return byRank
}

// readCaches is Caches for the given contents of /sys/devices/system/cpu. Every rank of a job calls it, so it
// reads the files of only one CPU per cache.
func readCaches(dir fs.FS) []Cache {
	read := func(name string) []int {
		text, _ := fs.ReadFile(dir, name)
		return parseCPUList(string(text))
	}

	var (
		all     []Cache
		covered CPUSet
		sockets []int // the first CPU of each
	)
	for _, cpu := range read("online") {
		if covered.Has(cpu) {
			continue
		}
		inSocket := read(fmt.Sprintf("cpu%d/topology/core_siblings_list", cpu))
		inCore := read(fmt.Sprintf("cpu%d/topology/thread_siblings_list", cpu))
		if inSocket == nil || inCore == nil {
			return nil
		}

		// Indexes 0 to 2 are the first two levels. Some Arm processors have a third that they do not list.
		inCache := read(fmt.Sprintf("cpu%d/cache/index3/shared_cpu_list", cpu))
		if inCache == nil {
			inCache = inSocket
		}
		for _, sibling := range inCache {
			covered.Add(sibling)
		}

		if !slices.Contains(sockets, inSocket[0]) {
			sockets = append(sockets, inSocket[0])
		}
		all = append(all, Cache{Socket: slices.Index(sockets, inSocket[0]), Cores: max(len(inCache)/len(inCore), 1)})
	}

	slices.SortStableFunc(all, func(a, b Cache) int { return cmp.Compare(a.Socket, b.Socket) })
	return all
}
