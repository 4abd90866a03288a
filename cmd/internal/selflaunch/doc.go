// Package selflaunch lets a command be its own launcher, as arbench and "ringo doctor" are.
//
// The command first calls [Detect]. If a launcher started it, it is one rank of a job, and does that
// rank's work in [Launcher.RunRank]. Otherwise it calls [Job.Run], which starts the same executable
// once per rank. These children find a launcher, namely their parent:
//
//	parent: Detect (not found) -> Job.Run ------------------> prints the merged reports
//	                                 | starts                    ^ one pipe per child
//	                                 v                           |
//	child:                        Detect (found) -> RunRank -> report
//
// When one rank fails, the others usually fail with the same error. A child therefore sends its
// error to the parent instead of printing it, and the parent prints each distinct error once.
package selflaunch
