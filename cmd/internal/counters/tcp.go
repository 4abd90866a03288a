package counters

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// TCP reads the TCP counters of the current network namespace. It omits RetransSegs, which also
// counts probes sent to slow receivers, in favor of counters that indicate actual loss.
func TCP() Snapshot { return tcp("/proc/net") }

func tcp(dir string) Snapshot {
	values := map[string]uint64{}
	for _, file := range []string{"snmp", "netstat"} {
		text, _ := os.ReadFile(filepath.Join(dir, file))
		parseProcNet(string(text), values)
	}
	delete(values, "RetransSegs")
	return Snapshot{"TCP": values}
}

// parseProcNet adds the counters in text to values. Lines of names and lines of numbers alternate:
//
//	Tcp: RetransSegs InErrs
//	Tcp: 50 2
func parseProcNet(text string, values map[string]uint64) {
	var names []string // nil if the next line has names
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(names) == 0 {
			names = fields
			continue
		}

		for i := range min(len(names), len(fields)) {
			if n, err := strconv.ParseUint(fields[i], 10, 64); err == nil {
				values[names[i]] = n
			}
		}
		names = nil
	}
}
