// Package versus compares Ringo with other libraries, called peers.
//
// A comparison starts every library and keeps its ranks blocked on a control socket. In each round,
// the libraries take turns at each case, so that the two times in a ratio are measured moments apart
// even if the machine's performance drifts. docs/guides/benchmarking.md describes the method, and
// setting.go lists the peer configurations.
//
// The results do not share a format with those of "arbench compare". The libraries are measured in
// alternating rounds, so their times come in pairs, whereas compare reads independent runs.
package versus
