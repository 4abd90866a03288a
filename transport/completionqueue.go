package transport

// CompletionQueue is a FIFO queue in which a transport implementation can keep completions until
// they are polled. The zero value is an empty queue. It is not safe for concurrent use.
type CompletionQueue struct {
	list []Completion
	head int // index of the oldest completion
}

// Reserve grows the capacity to n completions so that Add does not allocate.
func (f *CompletionQueue) Reserve(n int) {
	if cap(f.list) < n {
		f.list = append(make([]Completion, 0, n), f.list...)
	}
}

// Add appends c to the queue.
func (f *CompletionQueue) Add(c Completion) { f.list = append(f.list, c) }

// Ready reports whether the queue holds any completions.
func (f *CompletionQueue) Ready() bool { return f.head < len(f.list) }

// Take moves up to len(done) of the oldest completions into done and returns their number.
func (f *CompletionQueue) Take(done []Completion) int {
	n := copy(done, f.list[f.head:])
	f.head += n
	if f.head == len(f.list) {
		f.list, f.head = f.list[:0], 0
	}
	return n
}
