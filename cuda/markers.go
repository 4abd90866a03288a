//go:build linux && cgo

package cuda

import "slices"

// A markerQueue tracks the progress of one CUDA stream with events, which it reuses. Its methods must run within
// device.do.
type markerQueue struct {
	completed  uint64   // number of the last marker that the GPU has reached
	pending    []marker // oldest first
	freeEvents []Event  // of retired markers
}

// A marker is a CUDA event with a sequence number.
type marker struct {
	event  Event
	number uint64
}

// add appends a marker, whose event the function record puts into the stream.
func (q *markerQueue) add(number uint64, record func(Event) error) error {
	if len(q.freeEvents) == 0 {
		event, err := createEvent()
		if err != nil {
			return err
		}
		q.freeEvents = append(q.freeEvents, event)
	}

	last := len(q.freeEvents) - 1
	event := q.freeEvents[last]
	if err := record(event); err != nil {
		return err
	}
	q.freeEvents = q.freeEvents[:last]
	q.pending = append(q.pending, marker{event: event, number: number})
	return nil
}

// retire removes the markers that the GPU has reached.
func (q *markerQueue) retire() error {
	// The GPU reaches the markers in order, so only the oldest needs a query.
	for len(q.pending) > 0 {
		oldest := q.pending[0]
		reached, err := queryEvent(oldest.event)
		if !reached || err != nil {
			return err
		}

		q.pending = slices.Delete(q.pending, 0, 1)
		q.freeEvents = append(q.freeEvents, oldest.event)
		q.completed = oldest.number
	}
	return nil
}

// destroy releases all events.
func (q *markerQueue) destroy() {
	for _, event := range q.freeEvents {
		destroyEvent(event)
	}
	for _, m := range q.pending {
		destroyEvent(m.event)
	}
}
