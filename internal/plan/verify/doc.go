// Package verify proves that a plan of package schedule computes its collective. [Check] executes
// the plan symbolically and reports unmatched messages, deadlocks, data races and wrong results.
// [Replay] returns the same execution in rounds, for display.
//
// Tests verify every algorithm with it. It does not run during a collective.
package verify
