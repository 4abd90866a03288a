// Package membership knows who takes part in a job with this process, and what has become of them.
//
// A process enters the World of each store in which it meets others, once for all its groups. Through
// the store the processes exchange what they need in order to find each other ([World.Exchange]), and
// share news: a log that all read in the same order, so that all come to the same conclusions. It says
// who died, which group was ended and why, and who is asked what it is doing. Who has no news of a
// group's end goes on.
//
// A World has no data plane. Groups, transports and collectives are package allreduce's.
package membership
