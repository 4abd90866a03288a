package rendezvous

import "bytes"

// disconnectReason is how a client ended that did not close: the sentence that the store
// adds to its will.
type disconnectReason string

const (
	reasonExited   disconnectReason = "its process ended"
	reasonTimeout  disconnectReason = "it has not answered for 8 s: it is stopped by a debugger, paused or swapping, or its host cannot be reached"
	reasonProtocol disconnectReason = "the store dropped it, because it sent what makes no sense"
)

// maxReason is room for a line with any ending.
const maxReason = 256

// disconnectEntry is the entry of a log that a will becomes.
func disconnectEntry(value []byte, reason disconnectReason) []byte {
	entry := make([]byte, 0, len(value)+1+len(reason))
	return append(append(append(entry, value...), '\n'), reason...)
}

// ParseDisconnect takes apart an entry of a log that Will left: the value that the
// client chose, and how it ended, in words that go on after its name ("its
// process ended"). ended says that this is certain, because the client's kernel
// said so; otherwise the client has only fallen silent. For an entry that came
// by Append, how is "".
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
