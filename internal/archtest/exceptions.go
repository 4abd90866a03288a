package archtest

// exceptions permits offences, by rule and by where they are (a file, or a file
// and a function), with the reason why they are none. One that permits nothing
// any more is itself an offence.
var exceptions = map[string]map[string]string{
	"panics": {
		"mem/slot.go:mustBeOut":                    "a slot used after its release would end in a wrong sum",
		"internal/reducetest/device_linux.go:Host": "ends a test whose streams use memory that was freed",
		"reduce/convert.go:Convert":                "types that do not go together, or unequal lengths, are a caller's bug, as in a kernel",
		"reduce/func.go:explain":                   "passes on a user function's panic, with the operation's name",
		"reduce/kernel.go:checkLengths":            "operands of unequal length are a caller's bug, as in copying beyond a slice",
		"internal/schedule/named.go:planOf":        "a plan for no ranks is a caller's bug",
		"transport/transporttest/rig.go:newRig":    "ends a test whose transport hangs, with all goroutines' stacks",
	},
	"fields": {
		"allreduce/config.go":    "a user's settings, each of which stands for itself",
		"bench/result.go":        "the conditions of a measurement, as a report lists them",
		"cmd/arbench/options.go": "the command line's flags",
	},
	"sleeps": {
		"allreduce/close_test.go:TestCloseAfterCollective":             "the delay creates the straggler under test",
		"allreduce/prepare_test.go:TestPlacesOfCalls":                  "a rank that is late is the thing tested",
		"internal/leak/leak_test.go:TestGoroutineThatEnds":             "a goroutine that ends by itself, a little late, is the thing tested",
		"cmd/arbench/death_linux_test.go:noRankLeft":                   "nothing tells a process that another's orphan is gone: it looks until a deadline",
		"cmd/arbench/exec_linux_test.go:awaitFiles":                    "processes that have only a directory in common",
		"transport/inproc/model_test.go:pass":                          "virtual time, in a synctest bubble",
		"rendezvous/beat_test.go:TestFrozenClientIsGivenUp":            "virtual time, in a synctest bubble",
		"rendezvous/beat_test.go:TestLateServerIsPatient":              "virtual time, in a synctest bubble",
		"rendezvous/beat_test.go:TestSlowClientsArePatientlyWaitedFor": "virtual time, in a synctest bubble",
		"rendezvous/beat_test.go:Read":                                 "virtual time, in a synctest bubble",
		"transport/transporttest/broken_test.go:Poll":                  "a transport that blocks, for the suite to find",
	},
}
