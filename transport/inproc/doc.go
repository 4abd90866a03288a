// Package inproc implements a transport between ranks that are goroutines of one process. It is the
// simplest complete implementation of the transport contract. The rank that posts the second
// request of a matching pair copies the message directly between the two buffers. The package
// starts no goroutines.
//
// A [Network] is a [transport.Driver] that connects the ranks that open it. If [Config.Latency] or
// [Config.Bandwidth] is set, it models transfer time: a message of n bytes, posted at time t by a
// rank whose link is busy until time f, arrives at
//
//	max(t, f) + n/Bandwidth + Latency
//
// The model depends only on package time, so in a testing/synctest bubble a job runs in virtual
// time with exact results.
package inproc
