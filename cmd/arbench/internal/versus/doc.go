// Package versus compares Ringo with other libraries, called peers. Each round runs every benchmark
// once, and ratios are computed within a round. The order rotates and reverses between rounds so
// that drift in machine performance affects all libraries equally.
//
// The table in setting.go defines the peer configurations. Their programs are built by
// bench/peers/Makefile and print one CSV row per size; see bench/peers/protocol.h.
package versus
