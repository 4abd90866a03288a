// Package transporttest provides a conformance suite, benchmarks and fault injection for
// implementations of package transport.
//
// To verify the transport contract, call [Run] from a test:
//
//	func TestConformance(t *testing.T) {
//		transporttest.Run(t, transporttest.Config{Open: open})
//	}
//
// On an idle machine, set RINGO_TEST_TIMED=1 to also check how fast Poll and Dial return, and how much
// CPU time an idle Wait uses.
//
// To measure latency and throughput, call [Bench]:
//
//	func BenchmarkTransport(b *testing.B) {
//		transporttest.Bench(b, transporttest.Config{Open: open})
//	}
//
// [Faulty] injects delays, full queues and peer failures to test code that uses a transport.
package transporttest
