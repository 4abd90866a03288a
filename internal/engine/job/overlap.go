package job

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/transport"
)

// MaxInFlight is the largest number of jobs that a rank runs at once.
const MaxInFlight = 64

// A Place is a job's place among those in flight.
type Place struct {
	// Index is less than MaxInFlight, and unique among the jobs in flight.
	Index uint8
	// Ahead is set as long as an earlier job is in flight.
	Ahead bool
	// Tracer records the spans of the job.
	Tracer *record.Tracer
}

// placeShift is the position of Place.Index in the ID of a request.
const placeShift = 24

// Request returns a request of j without a buffer. Bits 24 to 31 of id must be zero.
func (p *Place) Request(j *Job, id uint64) transport.Request {
	return transport.Request{Seq: j.Seq, Ahead: p.Ahead, ID: id | uint64(p.Index)<<placeShift}
}

// IndexOf returns the Index of the Place that made the request with the given ID.
func IndexOf(id uint64) uint8 { return uint8(id >> placeShift) }

// A Demand is what a job takes of the resources that the jobs in flight share.
type Demand struct {
	// Requests is the largest number of outstanding requests per connection and direction.
	Requests int
	// Staged is the share of this rank's blocks in shared memory that the job uses, out of WholePool. Steps
	// take at least 1.
	Staged int
	// Traffic is the result of [Traffic.Busiest].
	Traffic int
	// Scratch is the number of bytes of scratch memory that the job needs if it starts while earlier jobs are in
	// flight.
	Scratch int
	// Outbox is the size in bytes of the job's outbox, which it needs even if it is the only job in flight.
	Outbox int
}

// WholePool is the value of Demand.Staged that stands for all blocks.
const WholePool = 1 << 20

// MaxStaged limits the sum of Demand.Staged over the jobs in flight. The oldest piece that a peer has not read may belong
// to the newest job. The blocks must suffice for the jobs up to that one and for those that follow it, so the jobs in flight
// may take only half of them.
const MaxStaged = WholePool / 2

// Traffic adds up a job's messages between hosts. All sizes are in bytes.
type Traffic struct{ sent, received, mostToOne int }

// Add counts the messages to and from one peer.
func (t *Traffic) Add(sent, received int) {
	t.sent += sent
	t.received += received
	t.mostToOne = max(t.mostToOne, sent)
}

// Busiest estimates the number of bytes that the busiest rank of the plan of p sends or receives. This rank
// knows only its own messages. If the plan has many ranks send to one, Busiest assumes that each of them sends
// as much as this rank sends to any one peer.
func (t *Traffic) Busiest(p *program.Program) int {
	senders := 1
	if isBruck := p.Flow == nil; !isBruck {
		senders = p.Schedule.FanIn()
	}
	return max(t.sent, t.received, senders*t.mostToOne)
}
