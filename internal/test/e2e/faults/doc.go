// Package faults injects seeded faults into jobs on emulated hosts. One of two oracles judges the outcome:
//
//   - Detection ("make e2e SUITE=detection") injects one fault per job. Every healthy rank must return
//     an error in time, and that error must name the right rank. After a harmless fault, the job must
//     go on.
//   - Recovery ("make e2e SUITE=faults") injects rounds of overlapping faults into jobs that shrink and
//     grow. Their history must show no split brain, hang, wrong result or loss of a healthy rank. It
//     then measures the recovery time.
//
// A seed determines the faults, but not how the processes are scheduled.
//
// To add a fault, add an entry to detectionFaults or recoveryFaults. It chooses the targets, states what
// the oracle must expect, and calls an injector of package harness. To run all faults with another store
// or setting, add an entry to detectionModes or recoveryModes.
package faults
