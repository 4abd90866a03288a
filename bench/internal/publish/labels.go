package main

// plainWords holds what the page shows in place of the benchmarks' labels, which its readers do not know. A key is
// a whole cell or heading.
var plainWords = map[string]string{
	"distance":        "cache distance",
	"near":            "shared cache",
	"far":             "separate caches",
	"unregistered":    "slices",
	"registered":      "`Alloc` buffers",
	"rewritten data":  "job",
	"cells below 0.8": "cases below 0.8",
	"below 0.8":       "cases below 0.8",
	"geometric mean":  "speed relative to the best other library",

	"shm, 2 ranks":                  "shared memory, 2 ranks",
	"shm, 4 ranks":                  "shared memory, 4 ranks",
	"shm, 8 ranks":                  "shared memory, 8 ranks",
	"tcp, 2 ranks":                  "TCP, 2 ranks",
	"shm, 2 ranks, slices":          "shared memory, slices",
	"shm, 2 ranks, `Alloc` buffers": "shared memory, `Alloc` buffers",
	"tcp, 2 ranks, slices":          "TCP, slices",

	"allreduce:4K":  "AllReduce",
	"broadcast:4K":  "Broadcast",
	"alltoall:4K":   "AllToAll",
	"gather:4K":     "Gather",
	"gradients":     "161 started calls",
	"fused":         "one call",
	"pingpong:64":   "round trip, nothing pending",
	"listener:64":   "round trip, a receive pending",
	"acrossrecv:64": "receive, an AllReduce pending",
	"twogroups:64":  "AllReduces started on two groups",

	"baidu in-place":            "Baidu's ring",
	"gloo default":              "Gloo, default",
	"mpich default+huge":        "MPICH, default",
	"mpich ucx128k+huge":        "MPICH, larger TCP segments",
	"mpich ring+ucx128k+huge":   "MPICH, tuned ring",
	"openmpi default":           "Open MPI, default",
	"openmpi ring+eager1m+huge": "Open MPI, tuned ring",
}

// inPlainWords returns a copy of cells in which the labels are replaced.
func inPlainWords(cells []string) []string {
	var plain []string
	for _, cell := range cells {
		if words, ok := plainWords[cell]; ok {
			cell = words
		}
		plain = append(plain, cell)
	}
	return plain
}
