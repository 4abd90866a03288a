package transport

// CompletionQueue keeps completions until Poll hands them out, for those that implement a
// transport. Its owner serialises all calls. The zero value is empty.
type CompletionQueue struct {
	list []Completion
	head int // what is before it was taken
}

// Reserve makes room for n completions, so that Add does not allocate.
func (f *CompletionQueue) Reserve(n int) {
	if cap(f.list) < n {
		f.list = append(make([]Completion, 0, n), f.list...)
	}
}

// Add puts c behind the others.
func (f *CompletionQueue) Add(c Completion) { f.list = append(f.list, c) }

// Ready says whether there are some to take.
func (f *CompletionQueue) Ready() bool { return f.head < len(f.list) }

// Take moves the oldest into done and returns how many.
func (f *CompletionQueue) Take(done []Completion) int {
	n := copy(done, f.list[f.head:])
	f.head += n
	if f.head == len(f.list) {
		f.list, f.head = f.list[:0], 0
	}
	return n
}
