// Package verify proves that a plan of package schedule computes its collective. [Check] executes
// the plan symbolically and reports unmatched messages, deadlocks and wrong results.
// [Replay] returns the same execution in rounds, for display.
//
// Check has three stages:
//
//  1. A messageGraph pairs every send with its receive.
//  2. A waitGraph records what each step waits for. A cycle is a deadlock; otherwise the graph
//     yields an order in which the steps can run.
//  3. A simulator runs the steps in that order on reduction trees instead of numbers.
//
// Tests verify every algorithm with this package. It does not run during a collective.
package verify
