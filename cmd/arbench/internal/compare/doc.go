// Package compare tells what became slower or faster between two sides, each of them
// the results of one run of arbench or of several.
//
// Iterations that follow each other cannot tell a change from chance: whatever disturbs
// the machine outlasts them, and all of them are off together. A run therefore measures
// its rows again at further moments (bench.Repeats), and the medians of those are the
// samples here. Between them the U-test of Mann and Whitney decides, which assumes
// nothing about how times are distributed.
package compare
