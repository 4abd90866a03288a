package mem

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// available is the least that the machine and the process's cgroups have left.
func available() (r availability, known bool) { return availableUnder("/") }

// availableUnder is roomHere, with the system's files below root.
func availableUnder(root string) (r availability, known bool) {
	r.left = math.MaxInt
	if kib, ok := readNumber(filepath.Join(root, "proc/meminfo"), "MemAvailable:"); ok {
		r = availability{min(kib, math.MaxInt>>10) << 10, "this machine's memory (MemAvailable)", "end other programs"}
	}
	for _, h := range hierarchies(root) {
		for dir := h.dir; len(dir) >= len(h.top); dir = filepath.Dir(dir) {
			if level, ok := h.available(dir); ok && level.left < r.left {
				r = level
			}
		}
	}
	return r, r.limit != ""
}

// hierarchy is a tree of cgroups that limits memory, and where this process is in it. All levels'
// limits hold.
type hierarchy struct {
	*layout
	root     string // before the names that people know
	top, dir string
}

// layout is how a version of cgroups names its files. Memory that caches files counts as used,
// though the system gives it back when asked for.
type layout struct {
	limit, used string
	cached      []string // in memory.stat
}

var (
	cgroup1 = layout{"memory.limit_in_bytes", "memory.usage_in_bytes", []string{"total_active_file", "total_inactive_file"}}
	cgroup2 = layout{"memory.max", "memory.current", []string{"active_file", "inactive_file", "slab_reclaimable"}}
)

// hierarchies finds the trees in which this process is. A container may see no more of one than
// its own part, by another path than the process is said to have.
func hierarchies(root string) (hs []hierarchy) {
	groups, _ := os.ReadFile(filepath.Join(root, "proc/self/cgroup"))
	mounts, _ := os.ReadFile(filepath.Join(root, "proc/self/mountinfo"))
	for line := range strings.Lines(string(mounts)) {
		// 35 31 0:32 /what/of/it /where rw,relatime - cgroup cgroup rw,memory
		before, after, _ := strings.Cut(line, " - ")
		mount, kind := strings.Fields(before), strings.Fields(after)
		if len(mount) < 5 || len(kind) < 3 {
			continue
		}
		h := hierarchy{root: root, top: filepath.Join(root, mount[4])}
		switch {
		case kind[0] == "cgroup2":
			h.layout = &cgroup2
		case kind[0] == "cgroup" && strings.Contains(","+kind[2]+",", ",memory,"):
			h.layout = &cgroup1
		default:
			continue
		}
		h.dir = h.top
		if inside, err := filepath.Rel(mount[3], h.cgroupPath(string(groups))); err == nil && filepath.IsLocal(inside) {
			h.dir = filepath.Join(h.top, inside)
		}
		hs = append(hs, h)
	}
	return hs
}

// cgroupPath finds this process's group in /proc/self/cgroup.
func (l *layout) cgroupPath(groups string) string {
	for line := range strings.Lines(groups) { // 4:memory:/group, or 0::/group
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(f) == 3 && (l == &cgroup2 && f[0] == "0" || l == &cgroup1 && strings.Contains(","+f[1]+",", ",memory,")) {
			return f[2]
		}
	}
	return "/"
}

// available is what a level has left; ok is false where it has no limit.
func (h *hierarchy) available(dir string) (r availability, ok bool) {
	file := filepath.Join(dir, h.limit)
	limit, limited := readNumber(file, "")
	used, known := readNumber(filepath.Join(dir, h.used), "")
	if !limited || !known || uint64(limit) > 1<<60 { // version 1 writes a large number for none
		return r, false
	}
	for _, name := range h.cached {
		n, _ := readNumber(filepath.Join(dir, "memory.stat"), name+" ")
		used -= n
	}
	file = "/" + strings.TrimPrefix(strings.TrimPrefix(file, h.root), "/")
	return availability{max(0, limit-used), fmt.Sprintf("the %v that %s allows", byteSize(limit), file),
		"raise that limit (docker run --memory, resources.limits.memory in Kubernetes, MemoryMax= in systemd)"}, true
}

// readNumber reads the number that follows label at the beginning of a line of a file.
func readNumber(file, label string) (n int, ok bool) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, false
	}
	for line := range strings.Lines(string(text)) {
		if after, found := strings.CutPrefix(line, label); found {
			if f := strings.Fields(after); len(f) > 0 {
				n, err = strconv.Atoi(f[0])
				return n, err == nil
			}
		}
	}
	return 0, false
}
