package counters

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// TCP reads the counters of the kernel's TCP, which are those of all connections of this host or
// container. Of retransmissions it has those that answered a loss: the kernel's RetransSegs also
// counts its probes, which it sends to every receiver that is slow to answer.
func TCP() Snapshot { return tcp("/proc/net") }

func tcp(dir string) Snapshot {
	values := map[string]uint64{}
	for _, file := range []string{"snmp", "netstat"} {
		text, _ := os.ReadFile(filepath.Join(dir, file))
		var names []string
		for line := range strings.Lines(string(text)) { // a line of names, then one of values, both with the protocol in front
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
	delete(values, "RetransSegs")
	return Snapshot{"TCP": values}
}
