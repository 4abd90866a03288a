package hostmem

import (
	"fmt"
	"os"
)

// lastLevelCacheSize returns the size of the largest cache listed in sysfs, or 0.
func lastLevelCacheSize() (size int) {
	for index := 0; ; index++ {
		text, err := os.ReadFile(fmt.Sprintf("/sys/devices/system/cpu/cpu0/cache/index%d/size", index))
		if err != nil { // past the last cache
			return size
		}
		var kib int
		if _, err := fmt.Sscanf(string(text), "%dK", &kib); err == nil {
			size = max(size, kib<<10)
		}
	}
}
