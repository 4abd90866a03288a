// Package faults injects seeded faults into jobs on emulated hosts. Run it with ".ci/full faults". One of three
// oracles judges the outcome:
//
//   - Detection injects one fault per job. Every healthy rank must return an error in time, and that error
//     must name the right rank. After a harmless fault, the job must go on.
//   - Outage draws the length, start and direction of a network outage, and the state of the job. A brief
//     one may cost nothing, and a permanent one must be named in time.
//   - Recovery injects rounds of overlapping faults into jobs that shrink and grow, with and without spares.
//     Their history must show no split brain, hang or wrong result, and a fault may cost only the ranks that
//     have it. It then measures the recovery time, which "-oracle latency" does alone.
//
// A seed determines the faults, but not how the processes are scheduled.
//
// To add a fault, add an entry to detectionFaults or recoveryFaults. It chooses the targets, states what
// the oracle must expect, and calls an injector of package harness. To run all faults with another store
// or setting, add an entry to detectionModes or recoveryModes. For another size or placement, add one to
// recoveryShapes.
package faults
