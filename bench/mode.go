package bench

// Mode selects whether ranks synchronize between iterations.
type Mode string

const (
	// Throughput runs iterations back to back, as nccl-tests does.
	Throughput Mode = "throughput"
	// Latency puts a barrier before each iteration, as the OSU benchmarks do.
	Latency Mode = "latency"
)

// describe returns the description of m in the table header.
func (m Mode) describe() string {
	if m == Latency {
		return "barrier before each iteration"
	}
	return "no barrier between iterations"
}
