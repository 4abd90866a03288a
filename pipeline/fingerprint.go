package pipeline

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/pipeline/internal/steps"
	"github.com/ringo-ccl/ringo/transport"
)

// In every run, the first message on each connection is a fingerprint, which describes the call. The
// data follows without waiting for an answer. If two ranks have made different calls, the receiver
// therefore sees the difference before it sees any data, and can report it instead of a wrong message.

// postFingerprints starts the fingerprint exchange on every connection of the flow. Local routes carry no
// fingerprints, because local ranks compare their calls in shared memory; see intranode.Flow.
func (l *loop) postFingerprints() error {
	for route, c := range l.recvs {
		for index, conn := range c.active {
			req := l.fingerprintRequest(c, fingerprintReceived, route, index)
			if err := conn.PostRecv(req); err != nil {
				return err
			}
		}
	}

	for route, c := range l.sends {
		if c.local != nil {
			continue
		}
		l.job.PutFingerprint(c.fingerprints.Bytes, l.job.Rank(), c.peer)
		for _, conn := range c.active {
			req := l.fingerprintRequest(c, fingerprintSent, route, 0)
			if err := conn.PostSend(req); err != nil {
				return err
			}
		}
	}
	return nil
}

// fingerprintRequest returns a request to send or receive the fingerprint with the given position in
// c.fingerprints, and counts the request as pending. route is the index of c in l.sends or l.recvs.
func (l *loop) fingerprintRequest(c *channel, kind requestKind, route, position int) transport.Request {
	c.pendingFingerprints++
	l.pendingFingerprints++

	req := l.place.Request(l.job, uint64(kind)|uint64(position)<<positionShift|uint64(route)<<indexShift)
	req.Region = c.fingerprints.Region
	req.Off = c.fingerprints.Off + position*job.FingerprintSize
	req.Len = job.FingerprintSize
	req.Tag = steps.FingerprintTag
	switch {
	case l.pacesSends && l.incast.lost:
		req.Tag = steps.LossTag
	case l.pacesSends:
		req.Tag = steps.PacedTag
	}
	return req
}

// completeFingerprint handles the completion of a fingerprint message and validates a received one.
func (l *loop) completeFingerprint(done *transport.Completion) error {
	id := requestID(done.ID)
	l.pendingFingerprints--
	if id.kind() == fingerprintSent {
		l.sends[id.index()].pendingFingerprints--
		return nil
	}
	c := l.recvs[id.index()]
	c.pendingFingerprints--

	got := c.fingerprints.Bytes[id.position()*job.FingerprintSize:]
	if err := l.checkFingerprint(c.peer, got, done); err != nil {
		return err
	}
	if done.N != job.FingerprintSize || !startsFlow(done.Tag) {
		return unexpectedMessage(l.tr, done, fmt.Sprintf("the fingerprint of operation %d", l.job.Seq))
	}

	if done.Tag == steps.LossTag {
		l.incast.notePeerLoss()
	}
	l.notePeerPacing(c, done.Tag != steps.FingerprintTag)
	return nil
}

// startsFlow reports whether tag marks a fingerprint of the progress loop.
func startsFlow(tag uint32) bool {
	return tag == steps.FingerprintTag || tag == steps.LossTag || tag == steps.PacedTag
}

// checkFingerprint compares the message that has arrived in buffer, if it is a fingerprint, with the expected one.
func (l *loop) checkFingerprint(peer int, buffer []byte, done *transport.Completion) error {
	// A peer that runs an empty collective as steps also sends a message with only a fingerprint, but with
	// RecordsTag. This rank runs a flow, so the calls differ in any case. Comparing the fingerprints produces an
	// error that says how they differ.
	startsCall := startsFlow(done.Tag) || done.Tag == steps.RecordsTag
	if done.N != job.FingerprintSize || !startsCall || l.job.Check == nil {
		return nil
	}

	l.job.PutFingerprint(l.expected[:], peer, l.job.Rank())
	return l.job.Check(peer, l.expected[:], buffer[:job.FingerprintSize])
}
