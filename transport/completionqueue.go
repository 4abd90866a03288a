package transport

// CompletionQueue is a FIFO queue in which a transport implementation can keep completions until
// they are polled. The zero value is an empty queue. It is not safe for concurrent use.
type CompletionQueue struct {
	list []Completion // list[:head] has been taken, and list[head:] is the queue
	head int
}

// Reserve grows the capacity to n completions so that Add does not allocate.
func (q *CompletionQueue) Reserve(n int) {
	if cap(q.list) < n {
		q.list = append(make([]Completion, 0, n), q.list...)
	}
}

// Add appends c to the queue.
func (q *CompletionQueue) Add(c Completion) {
	if q.head > 0 && len(q.list) == cap(q.list) { // a queue that is never emptied must not grow
		q.list = q.list[:copy(q.list, q.list[q.head:])]
		q.head = 0
	}
	q.list = append(q.list, c)
}

// Ready reports whether the queue holds any completions.
func (q *CompletionQueue) Ready() bool { return q.head < len(q.list) }

// Take moves up to len(done) of the oldest completions into done and returns their number.
func (q *CompletionQueue) Take(done []Completion) int {
	n := copy(done, q.list[q.head:])
	q.head += n

	if q.head == len(q.list) { // empty: start again at the front, keeping the capacity
		q.list = q.list[:0]
		q.head = 0
	}
	return n
}
