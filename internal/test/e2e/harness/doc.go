// Package harness runs ranks as processes for end-to-end tests, observes them and injects faults.
//
//	test or campaign                                      worker (the same binary)
//	  Job.Start ------------ plan, in the environment ----> Main calls the workload
//	  Rank.Leave, Stall ---- commands, JSON on stdin ----->
//	  Rank.WaitFor, Events <-- events, JSON on stdout ----- Worker.Join, Worker.Report
//	  Rank.Kill, Freeze ---- signals and resource limits ->
//
// The binary's TestMain or main function passes control to [Main]:
//
//	func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, harness.Train)) }
//
// [Train] is the standard workload, which verifies its results and can recover from failures. A test
// of something else, such as a measurement, passes a function of its own.
//
// The injectors are in inject_linux.go, for processes and the network, and in store_linux.go. They only
// cause a fault; the caller decides what must happen next. Package faults combines them into campaigns.
package harness
