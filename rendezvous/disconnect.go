package rendezvous

import (
	"bytes"
)

// disconnectReason describes an unexpected disconnect. The store appends it to the client's
// disconnect event, and ParseDisconnect matches the exact text.
type disconnectReason string

const (
	reasonExited  disconnectReason = "its process ended"
	reasonTimeout disconnectReason = "it has not answered for 8 s: " +
		"it is stopped by a debugger, paused or swapping, or its host cannot be reached"
	reasonProtocol disconnectReason = "the store dropped it after a protocol violation"
)

// maxReason is the number of bytes reserved for a newline and a disconnectReason.
const maxReason = 256

// disconnectEntry encodes a disconnect event as a log entry.
func disconnectEntry(value []byte, reason disconnectReason) []byte {
	entry := make([]byte, 0, len(value)+1+len(reason))
	return append(append(append(entry, value...), '\n'), reason...)
}

// ParseDisconnect splits a log entry into the value passed to [Store.OnDisconnect] and the reason
// for the disconnect, such as "its process ended". exited reports whether the client's process is
// known to have exited; otherwise it may still be alive. For an entry written by Append, it returns
// the entry unchanged and an empty reason.
func ParseDisconnect(entry []byte) (value []byte, exited bool, reason string) {
	i := bytes.LastIndexByte(entry, '\n')
	if i < 0 {
		return entry, false, ""
	}
	switch e := disconnectReason(entry[i+1:]); e {
	case reasonExited, reasonTimeout, reasonProtocol:
		return entry[:i], e == reasonExited, string(e)
	}
	return entry, false, ""
}
