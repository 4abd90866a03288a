package mem

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestAvailable checks that the tightest limit at any level applies and that the page cache counts
// as available.
func TestAvailable(t *testing.T) {
	const meminfo, gib = "MemTotal: 9000000 kB\nMemAvailable: 8388608 kB\n", 1 << 30
	const v1 = "31 22 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n" +
		"35 31 0:32 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n"
	const v2 = "31 22 0:28 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"
	for _, c := range []struct {
		name  string
		files map[string]string
		left  int
		limit string
	}{
		{"nothing known", nil, 0, ""},
		{"machine", map[string]string{
			"proc/meminfo": meminfo}, 8 * gib, "MemAvailable"},
		{"cgroup v2, parent limit", map[string]string{
			"proc/meminfo":                     meminfo,
			"proc/self/mountinfo":              v2,
			"proc/self/cgroup":                 "0::/a/b\n",
			"sys/fs/cgroup/a/memory.max":       "4294967296\n",
			"sys/fs/cgroup/a/memory.current":   "3221225472\n",
			"sys/fs/cgroup/a/memory.stat":      "anon 5\nfile 1610612736\nactive_file 536870912\ninactive_file 536870912\nslab_reclaimable 0\n",
			"sys/fs/cgroup/a/b/memory.max":     "max\n",
			"sys/fs/cgroup/a/b/memory.current": "7\n",
		}, 2 * gib, "4 GiB allowed by /sys/fs/cgroup/a/memory.max"},
		{"cgroup v1", map[string]string{
			"proc/meminfo":        meminfo,
			"proc/self/mountinfo": v1,
			"proc/self/cgroup":    "5:cpu:/x\n4:memory:/job\n0::/\n",
			"sys/fs/cgroup/memory/job/memory.limit_in_bytes": "2147483648\n",
			"sys/fs/cgroup/memory/job/memory.usage_in_bytes": "1610612736\n",
			"sys/fs/cgroup/memory/job/memory.stat":           "cache 9\ninactive_file 1\ntotal_inactive_file 536870912\ntotal_active_file 0\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes":     "9223372036854771712\n",
			"sys/fs/cgroup/memory/memory.usage_in_bytes":     "5\n",
		}, gib, "/sys/fs/cgroup/memory/job/memory.limit_in_bytes"},
		{"container with a subtree mount", map[string]string{
			"proc/meminfo":        meminfo,
			"proc/self/cgroup":    "4:memory:/docker/1234\n",
			"proc/self/mountinfo": "35 31 0:32 /docker/1234 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "1073741824\n",
			"sys/fs/cgroup/memory/memory.usage_in_bytes": "0\n",
		}, gib, "/sys/fs/cgroup/memory/memory.limit_in_bytes"},
		{"path outside the mount", map[string]string{
			"proc/meminfo":                 meminfo,
			"proc/self/cgroup":             "0::/../other\n",
			"proc/self/mountinfo":          v2,
			"sys/fs/cgroup/memory.max":     "1073741824\n",
			"sys/fs/cgroup/memory.current": "2073741824\n",
		}, 0, "/sys/fs/cgroup/memory.max"},
		{"limit above host memory", map[string]string{
			"proc/meminfo":             meminfo,
			"proc/self/mountinfo":      v2,
			"proc/self/cgroup":         "0::/\n",
			"sys/fs/cgroup/memory.max": "99999999999\n", "sys/fs/cgroup/memory.current": "0\n"}, 8 * gib, "MemAvailable"},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := t.TempDir()
			for name, text := range c.files {
				path := filepath.Join(root, name)
				require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
				require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
			}
			a, known := availableUnder(root)
			if known != (c.limit != "") || known && a.left != c.left ||
				!strings.Contains(a.limit, c.limit) || strings.Contains(a.limit, root) {
				t.Errorf("%d bytes left of %q (known: %t), want %d of %q", a.left, a.limit, known, c.left, c.limit)
			}
		})
	}
}

// TestAllocExceedsAvailable checks that an oversized allocation returns an error that names the
// limit instead of triggering the OOM killer.
func TestAllocExceedsAvailable(t *testing.T) {
	a, known := available()
	if !known {
		t.Skip("available memory is unknown on this host")
	}
	b, err := Alloc(a.left + 1<<40)
	if err == nil {
		b.Close()
	}
	if !errors.Is(err, syscall.ENOMEM) || !strings.Contains(err.Error(), "left of") {
		t.Errorf("Alloc of 1 TiB more than is available: %v, want ENOMEM and the limit", err)
	}
}
