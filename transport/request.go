package transport

import "fmt"

// Check validates r for a transport implementation and returns an error wrapping ErrInvalid if it
// cannot be posted. maxMessage is Caps.MaxMessage, and registered is whether r.Region is an open
// region of that transport.
func (r *Request) Check(maxMessage int, registered bool) error {
	switch {
	case r.Len < 0 || r.Len > maxMessage:
		return fmt.Errorf("%w: length %d, want 0 to %d", ErrInvalid, r.Len, maxMessage)
	case r.Region == nil && r.Len > 0:
		return fmt.Errorf("%w: %d bytes without a region", ErrInvalid, r.Len)
	case r.Region == nil:
		return nil // an empty message needs no region
	case !registered:
		return fmt.Errorf("%w: the region is closed or was registered with another transport", ErrInvalid)
	}

	// Subtract instead of adding, because Off+Len can overflow.
	size := r.Region.Memory().Len()
	if r.Off < 0 || r.Off > size-r.Len {
		return fmt.Errorf("%w: range [%d, %d) is outside the region of %d bytes", ErrInvalid, r.Off, r.Off+r.Len, size)
	}
	return nil
}

// Matches reports whether a send may be delivered to a receive. Each send takes the oldest receive that it matches.
// Only Seq and Ahead matter, and Seq wraps around.
//
// Requests with the same Seq always match. Requests with different Seq match unless the one with the later Seq
// has Ahead set. Without Ahead, requests therefore match in posting order.
//
// Suppose that a send has Seq 6, and the oldest receive has Seq 5. If the send has Ahead, the sender may still
// post a send with Seq 5, so the receive waits for that. If the send does not have Ahead, no send with Seq 5
// will ever come. The two then match, so that the receiver sees the wrong Seq in its Completion instead of
// waiting forever.
func Matches(send, recv *Request) bool {
	switch lead := int32(send.Seq - recv.Seq); {
	case lead > 0:
		return !send.Ahead
	case lead < 0:
		return !recv.Ahead
	default:
		return true
	}
}
