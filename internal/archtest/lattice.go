package archtest

// root is the path of the repository's root module; a package's place in the
// lattice is its directory.
const root = "github.com/ringo-ccl/ringo"

// lattice lists, for each package of the repository, the packages of the
// repository that it may import. Arrows are not transitive, what is not listed
// is denied, and a package that is not listed at all is an offence.
var lattice = map[string][]string{
	// Leaves.
	"mem":                {},
	"placement":          {},
	"placement/render":   {"placement"},
	"schedule":           {},
	"internal/archtest":  {},
	"internal/auth":      {},
	"internal/door":      {},
	"internal/env":       {},
	"internal/leak":      {},
	"internal/testenv":   {},
	"internal/testhosts": {"internal/testenv"},
	"internal/turns":     {},
	"internal/wire":      {},

	// What decides.
	"program":        {"schedule"},
	"choose":         {"schedule", "program", "placement"},
	"internal/place": {"placement"},

	// What moves, computes and finds each other.
	"reduce":                    {"mem"},
	"reduce/_asm":               {},
	"reduce/reducetest":         {"mem", "reduce", "internal/testenv"},
	"rendezvous":                {"internal/auth", "internal/door", "internal/env"},
	"rendezvous/rendezvoustest": {"rendezvous", "internal/leak"},
	"transport":                 {"mem"},
	"transport/transporttest":   {"mem", "transport", "internal/leak", "internal/testenv"},
	"transport/inproc":          {"mem", "transport", "internal/wire", "internal/leak", "internal/auth"},
	"transport/stream":          {"mem", "transport", "internal/wire", "internal/auth", "internal/door", "internal/turns"},
	"transport/tcp":             {"transport", "transport/stream", "internal/auth", "internal/door", "internal/env"},
	"transport/shm":             {"mem", "transport", "transport/stream", "internal/turns"},
	"verbs":                     {"mem", "transport", "verbs/internal/ibv", "internal/turns"},
	"verbs/internal/ibv":        {},
	"cuda":                      {"mem", "reduce", "transport"},

	// What puts them together.
	"world":            {"rendezvous"},
	"pipeline/meter":   {},
	"pipeline/job":     {"internal/wire", "mem", "schedule", "program", "reduce", "transport"},
	"pipeline/staging": {"mem", "reduce", "transport", "pipeline/job", "pipeline/meter"},
	"pipeline/node":    {"mem", "program", "reduce", "transport", "pipeline/job", "pipeline/staging"},
	"pipeline": {"mem", "schedule", "program", "reduce", "transport", "pipeline/job", "pipeline/meter", "pipeline/staging",
		"pipeline/node"},
	"allreduce/defaults": {"transport", "transport/inproc", "transport/shm", "transport/tcp"},
	"allreduce": {"mem", "schedule", "reduce", "transport", "rendezvous", "world", "program", "pipeline", "pipeline/job", "pipeline/meter",
		"pipeline/node", "pipeline/staging", "choose", "placement",
		"allreduce/defaults", "internal/env", "internal/place", "internal/wire"},

	// What measures them.
	"bench":          {"schedule", "rendezvous", "reduce", "mem", "allreduce"},
	"bench/compare":  {"bench"},
	"bench/versus":   {"bench"},
	"bench/waiting":  {"allreduce", "reduce", "rendezvous", "transport", "transport/tcp"},
	"bench/links":    {"allreduce", "bench", "placement", "reduce"},
	"bench/scale":    {"allreduce", "reduce", "bench", "choose", "mem", "pipeline", "pipeline/job", "program", "schedule", "transport", "transport/inproc"},
	"cmd/arbench":    {anything},
	"examples/train": {"allreduce", "reduce"},

	"cmd/internal/cli":              {"allreduce", "bench"},
	"cmd/arbench/internal/counters": {"bench", "verbs"},
	"cmd/arbench/internal/ranks":    {},
	"cmd/arbench/internal/kubectl":  {"placement", "placement/render"},

	// What simulates clusters.
	"cluster":                   {"placement"},
	"cluster/allocate":          {},
	"cluster/goodput":           {"cluster"},
	"cluster/workload":          {"cluster"},
	"cluster/policy":            {"cluster", "cluster/allocate", "placement"},
	"cluster/describe":          {"cluster", "placement"},
	"cluster/report":            {"cluster"},
	"cluster/remote":            {"cluster", "cluster/goodput", "cluster/workload", "placement"},
	"cluster/worth":             {"cluster/policy", "cluster/report"},
	"cluster/kube":              {"cluster", "cluster/remote", "placement", "placement/render", "deploy/ringsched/plugin"},
	"cluster/kube/ringsim-kube": {"cluster/kube", "cluster/remote"},
	"cluster/published":         {"cluster", "cluster/allocate", "cluster/goodput", "cluster/policy", "cluster/workload"},
	"cmd/ringsim":               {anything},

	// What schedulers take.
	"deploy/ringsched":              {"deploy/ringsched/plugin"},
	"deploy/ringsched/plugin":       {"placement", "placement/render"},
	"deploy/ringsched/controlplane": {},
	"deploy/ringsched/test":         {"deploy/ringsched/controlplane", "placement", "placement/render"},

	// What tries them out.
	"test/job":    {"allreduce", "reduce", "internal/testhosts"},
	"test/field":  {},
	"test/racks":  {},
	"test/slurm":  {},
	"test/faults": {"internal/testhosts", "test/job"},
}

// anything, in place of a package, permits every import.
const anything = "*"

// testLattice lists what the test files of a package may import beyond its
// entry in lattice, itself and testSuites.
var testLattice = map[string][]string{
	"allreduce":               {"transport/inproc", "transport/shm", "transport/tcp"},
	"cuda":                    {"allreduce", "rendezvous", "schedule", "transport", "transport/inproc", "transport/tcp"},
	"bench":                   {"transport", "transport/inproc"},
	"pipeline":                {"transport/inproc"},
	"cluster":                 {"cluster/workload"},
	"cluster/kube":            {"cluster/workload"},
	"cluster/policy":          {"cluster/workload"},
	"cluster/remote":          {"cluster/policy"},
	"test/field":              {"test/job"},
	"test/racks":              {"choose", "placement"},
	"test/slurm":              {"allreduce", "placement", "placement/render"},
	"transport/tcp":           {"mem", "internal/auth", "internal/wire"},
	"transport/transporttest": {"transport/inproc"},
	"verbs":                   {"transport/tcp"},
}

// testSuites are what every test file may import.
var testSuites = []string{
	"internal/leak",
	"internal/testenv",
	"internal/testhosts",
	"reduce/reducetest",
	"rendezvous/rendezvoustest",
	"transport/transporttest",
}

// mayUseC lists the packages that may import "C".
var mayUseC = []string{"cuda", "verbs/internal/ibv"}
