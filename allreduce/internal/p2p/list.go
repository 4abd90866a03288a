package p2p

import "iter"

// A node is the place of an op in a list.
type node struct {
	op         *op
	prev, next *node
}

// A list is a doubly linked list whose nodes are part of the ops, so that it never allocates.
type list struct {
	first, last *node
	len         int
}

func (l *list) empty() bool { return l.len == 0 }

// head returns the first op, or nil.
func (l *list) head() *op {
	if l.first == nil {
		return nil
	}
	return l.first.op
}

// all returns the ops in order. The list must not change meanwhile.
func (l *list) all() iter.Seq[*op] {
	return func(yield func(*op) bool) {
		for n := l.first; n != nil && yield(n.op); {
			n = n.next
		}
	}
}

// link appends o through its node n.
func (l *list) link(n *node, o *op) {
	*n = node{op: o, prev: l.last}
	if l.last == nil {
		l.first = n
	} else {
		l.last.next = n
	}
	l.last = n
	l.len++
}

func (l *list) unlink(n *node) {
	if n.prev == nil {
		l.first = n.next
	} else {
		n.prev.next = n.next
	}
	if n.next == nil {
		l.last = n.prev
	} else {
		n.next.prev = n.prev
	}

	*n = node{}
	l.len--
}

// An opQueue is a queue of ops. An op is in at most one opQueue or keyedQueue.
type opQueue struct{ list }

func (f *opQueue) push(o *op) { f.link(&o.inQueue, o) }

// pop removes and returns the first op of f, which must not be empty.
func (f *opQueue) pop() *op {
	o := f.first.op
	f.unlink(f.first)
	return o
}

// A keyedQueue finds the oldest op with a given key in amortized constant time.
//
// Most searches end at the first op, and a map lookup would be a measurable part of the cost of a short
// message. An op therefore enters the index only when a search passes over it. As a result, the indexed ops are
// older than all others. None of them has the key Any, because a search stops at such an op.
type keyedQueue struct {
	list
	index     map[int]list
	unindexed *node // the oldest that is not in the index, or nil
}

func (q *keyedQueue) push(o *op, key int) {
	o.key = key
	q.link(&o.inQueue, o)
	if q.unindexed == nil {
		q.unindexed = q.last
	}
}

// find returns the oldest op with key, or nil. Any, on either side, matches all keys.
func (q *keyedQueue) find(key int) *op {
	if key == Any {
		return q.head()
	}
	if q.len == 1 { // such as a receive for a stop message, which every other message passes
		if o := q.first.op; o.key == key || o.key == Any {
			return o
		}
		return nil
	}
	if len(q.index) > 0 {
		if same, ok := q.index[key]; ok {
			return same.head()
		}
	}

	for ; q.unindexed != nil; q.unindexed = q.unindexed.next {
		o := q.unindexed.op
		if o.key == key || o.key == Any {
			return o
		}
		q.addToIndex(o)
	}
	return nil
}

func (q *keyedQueue) addToIndex(o *op) {
	if q.index == nil {
		q.index = map[int]list{}
	}
	same := q.index[o.key]
	same.link(&o.inIndex, o)
	q.index[o.key] = same
}

// remove removes o, which must be in q.
func (q *keyedQueue) remove(o *op) {
	if q.unindexed == &o.inQueue {
		q.unindexed = q.unindexed.next
	}
	q.unlink(&o.inQueue)
	if indexed := o.inIndex.op != nil; !indexed {
		return
	}

	same := q.index[o.key]
	same.unlink(&o.inIndex)
	if same.empty() {
		delete(q.index, o.key)
	} else {
		q.index[o.key] = same
	}
}
