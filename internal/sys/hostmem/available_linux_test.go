package hostmem

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestAvailable checks that the tightest limit at any level applies and that the page cache counts
// as available.
func TestAvailable(t *testing.T) {
	const gib = 1 << 30
	const meminfo = "MemTotal: 9000000 kB\nMemAvailable: 8388608 kB\n"
	const v1 = "31 22 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n" +
		"35 31 0:32 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n"
	const v2 = "31 22 0:28 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"

	for _, c := range []struct {
		name  string
		files map[string]string
		left  int
		limit string // part of the description, or "" if the limits are unknown
	}{
		{name: "nothing known"},
		{name: "machine", left: 8 * gib, limit: "MemAvailable", files: map[string]string{
			"proc/meminfo": meminfo,
		}},
		// 3 of 4 GiB are in use, and 1 GiB of that is page cache.
		{name: "cgroup v2, parent limit", left: 2 * gib, limit: "4 GiB allowed by /sys/fs/cgroup/a/memory.max", files: map[string]string{
			"proc/meminfo":                     meminfo,
			"proc/self/mountinfo":              v2,
			"proc/self/cgroup":                 "0::/a/b\n",
			"sys/fs/cgroup/a/memory.max":       "4294967296\n",
			"sys/fs/cgroup/a/memory.current":   "3221225472\n",
			"sys/fs/cgroup/a/memory.stat":      "anon 5\nfile 1610612736\nactive_file 536870912\ninactive_file 536870912\nslab_reclaimable 0\n",
			"sys/fs/cgroup/a/b/memory.max":     "max\n",
			"sys/fs/cgroup/a/b/memory.current": "7\n",
		}},
		// 1.5 of 2 GiB are in use, and 0.5 GiB of that is page cache.
		{name: "cgroup v1", left: gib, limit: "/sys/fs/cgroup/memory/job/memory.limit_in_bytes", files: map[string]string{
			"proc/meminfo":        meminfo,
			"proc/self/mountinfo": v1,
			"proc/self/cgroup":    "5:cpu:/x\n4:memory:/job\n0::/\n",
			"sys/fs/cgroup/memory/job/memory.limit_in_bytes": "2147483648\n",
			"sys/fs/cgroup/memory/job/memory.usage_in_bytes": "1610612736\n",
			"sys/fs/cgroup/memory/job/memory.stat":           "cache 9\ninactive_file 1\ntotal_inactive_file 536870912\ntotal_active_file 0\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes":     "9223372036854771712\n",
			"sys/fs/cgroup/memory/memory.usage_in_bytes":     "5\n",
		}},
		{name: "container with a subtree mount", left: gib, limit: "/sys/fs/cgroup/memory/memory.limit_in_bytes", files: map[string]string{
			"proc/meminfo":        meminfo,
			"proc/self/cgroup":    "4:memory:/docker/1234\n",
			"proc/self/mountinfo": "35 31 0:32 /docker/1234 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "1073741824\n",
			"sys/fs/cgroup/memory/memory.usage_in_bytes": "0\n",
		}},
		{name: "path outside the mount", left: 0, limit: "/sys/fs/cgroup/memory.max", files: map[string]string{
			"proc/meminfo":                 meminfo,
			"proc/self/cgroup":             "0::/../other\n",
			"proc/self/mountinfo":          v2,
			"sys/fs/cgroup/memory.max":     "1073741824\n",
			"sys/fs/cgroup/memory.current": "2073741824\n",
		}},
		{name: "limit above host memory", left: 8 * gib, limit: "MemAvailable", files: map[string]string{
			"proc/meminfo":                 meminfo,
			"proc/self/mountinfo":          v2,
			"proc/self/cgroup":             "0::/\n",
			"sys/fs/cgroup/memory.max":     "99999999999\n",
			"sys/fs/cgroup/memory.current": "0\n",
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := t.TempDir()
			for name, text := range c.files {
				path := filepath.Join(root, name)
				require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
				require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
			}

			a, known := availableUnder(root)
			wantKnown := c.limit != ""
			require.Equal(t, wantKnown, known)
			if known {
				assert.Equal(t, c.left, a.left)
			}
			assert.Contains(t, a.limit, c.limit)
			assert.NotContains(t, a.limit, root)
		})
	}
}
