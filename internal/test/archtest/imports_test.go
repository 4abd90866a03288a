package archtest

// root is the import path of the root module. The tables below name packages relative to it.
const root = "github.com/ringo-ccl/ringo"

// allowedImports lists the repository packages that each package may import directly. Every
// package needs an entry.
var allowedImports = map[string][]string{
	// Foundations.
	"mem":                       {"internal/report/bytesize"},
	"placement":                 {"internal/plan/tuner", "internal/plan/schedule"},
	"internal/plan/schedule":    {},
	"internal/test/archtest":    {},
	"internal/net/auth":         {},
	"internal/net/connlimit":    {},
	"internal/sys/ctxerr":       {},
	"internal/sys/hostinfo":     {},
	"internal/control/hostlist": {},
	"internal/control/env":      {},
	"internal/test/etcdtest":    {},
	"internal/test/kubetest":    {},
	"internal/test/leak":        {},
	"internal/test/testenv":     {},
	"internal/test/testhosts":   {"internal/test/testenv"},
	"internal/sys/runclock":     {"internal/sys/sleep"},
	"internal/sys/sleep":        {},
	"internal/sys/spinwait":     {},
	"internal/control/ranklist": {},
	"observe":                   {},
	"internal/sys/prefetch":     {},
	"internal/control/progress": {},
	"internal/sys/safecopy":     {"transport"},
	"internal/net/wire":         {},

	// Helpers for messages, tables and charts.
	"internal/report/bytesize": {},
	"internal/report/plural":   {},
	"internal/report/quantile": {},
	"internal/report/ticks":    {},

	// Planning.
	"internal/plan/verify":        {"internal/plan/schedule"},
	"internal/plan/program":       {"internal/plan/schedule"},
	"internal/plan/tuner":         {"internal/plan/schedule", "internal/plan/program"},
	"internal/plan/calibration":   {"internal/plan/tuner", "placement"},
	"allreduce/internal/locality": {"placement"},

	// Reduction, rendezvous and transports.
	"reduce":                    {"mem"},
	"reduce/_asm":               {},
	"internal/test/reducetest":  {"transport", "mem", "reduce", "internal/test/testenv"},
	"internal/control/launcher": {"internal/sys/hostinfo", "internal/control/hostlist", "transport"},
	"rendezvous": {"internal/sys/sleep", "transport", "internal/net/auth", "internal/net/connlimit", "internal/sys/ctxerr",
		"internal/control/env",
		"internal/sys/hostinfo", "internal/control/launcher", "internal/control/ranklist"},
	"rendezvous/etcd":           {"internal/sys/sleep", "rendezvous", "internal/sys/runclock"},
	"rendezvous/rendezvoustest": {"rendezvous", "internal/test/leak"},
	"transport":                 {"mem"},
	"transport/transporttest":   {"internal/report/bytesize", "mem", "transport", "internal/test/leak", "internal/test/testenv"},
	"transport/inproc":          {"mem", "transport", "internal/net/wire", "internal/test/leak", "internal/net/auth"},
	"transport/internal/stream": {"mem", "transport", "internal/net/wire", "internal/net/auth", "internal/net/connlimit",
		"internal/sys/runclock", "internal/sys/spinwait", "internal/sys/safecopy"},
	"transport/tcp": {"transport", "transport/internal/stream", "internal/net/auth", "internal/net/connlimit", "internal/control/env",
		"internal/sys/runclock"},
	"transport/shm": {"mem", "transport", "transport/internal/stream", "internal/sys/prefetch", "internal/sys/safecopy",
		"internal/sys/spinwait"},
	"verbs": {"mem", "transport", "verbs/internal/ibv", "internal/sys/spinwait",
		"internal/sys/hostinfo"},
	"verbs/internal/ibv": {},
	"cuda":               {"mem", "reduce", "transport"},
	"cuda/gorgonia":      {"allreduce", "cuda", "mem"},
	"cuda/internal/ptx":  {},

	// Execution engine and main API.
	"internal/control/membership": {"transport", "rendezvous", "internal/sys/ctxerr", "internal/sys/hostinfo"},
	"internal/engine/trace":       {"observe"},
	"internal/engine/job": {"internal/net/wire", "mem", "internal/plan/schedule", "internal/plan/program", "reduce", "transport",
		"internal/engine/trace"},
	"internal/engine/staging": {"mem", "reduce", "transport", "internal/engine/job", "internal/engine/trace"},
	"pipeline/internal/intranode": {"internal/sys/prefetch", "mem", "internal/plan/program", "internal/net/wire", "reduce", "transport",
		"internal/engine/job", "internal/engine/staging", "internal/engine/trace"},
	"pipeline": {"mem", "internal/plan/schedule", "internal/plan/program", "reduce", "transport", "internal/engine/job",
		"internal/engine/trace", "internal/engine/staging", "internal/sys/spinwait",
		"pipeline/internal/intranode"},
	"allreduce/internal/errs": {},
	"allreduce/internal/flight": {"allreduce/internal/errs", "allreduce/internal/health", "allreduce/internal/planner", "observe",
		"transport", "internal/engine/trace", "internal/sys/hostinfo", "internal/control/membership", "internal/net/wire"},
	"allreduce/internal/health": {"internal/control/ranklist", "allreduce/internal/errs", "internal/control/membership",
		"rendezvous", "transport", "reduce",
		"pipeline", "internal/plan/schedule", "internal/net/wire"},
	"allreduce/internal/bootstrap": {"internal/control/ranklist", "internal/sys/sleep", "allreduce/internal/errs",
		"allreduce/internal/health", "internal/control/membership", "rendezvous",
		"internal/sys/ctxerr",
		"transport", "mem", "pipeline", "placement", "internal/plan/program", "internal/plan/tuner",
		"internal/net/wire", "internal/sys/runclock", "internal/plan/calibration"},
	"allreduce/internal/buffers": {"allreduce/internal/errs", "mem", "reduce", "transport",
		"pipeline", "internal/engine/job", "internal/engine/staging"},
	"allreduce/internal/planner": {"allreduce/internal/errs", "mem", "reduce", "transport", "pipeline",
		"internal/engine/job", "internal/plan/program", "internal/plan/schedule", "internal/plan/tuner", "internal/net/wire"},
	"allreduce/internal/p2p": {"allreduce/internal/buffers", "allreduce/internal/health", "mem", "reduce", "transport",
		"internal/sys/safecopy", "internal/sys/spinwait", "internal/net/wire", "internal/engine/staging", "internal/engine/trace",
		"observe", "allreduce/internal/flight"},
	"allreduce": {"mem", "internal/plan/schedule", "reduce", "transport", "rendezvous", "internal/control/membership",
		"internal/plan/program", "pipeline", "internal/engine/job", "internal/engine/trace",
		"internal/engine/staging", "internal/plan/tuner", "internal/plan/calibration", "placement",

		"allreduce/internal/errs", "allreduce/internal/buffers", "allreduce/internal/planner",
		"allreduce/internal/bootstrap", "allreduce/internal/health", "allreduce/internal/p2p",
		"transport/inproc", "transport/shm", "transport/tcp", "verbs", "internal/control/env", "allreduce/internal/locality",
		"internal/net/wire",
		"observe", "allreduce/internal/flight", "internal/net/auth", "internal/sys/ctxerr"},

	"observe/otel":           {"observe"},
	"observe/prometheus":     {"observe"},
	"observe/view":           {"observe", "rendezvous", "internal/control/diagnose", "internal/plan/schedule", "internal/plan/verify"},
	"internal/test/e2e/soak": {},
	"internal/control/diagnose": {"internal/report/quantile", "observe", "rendezvous", "internal/control/membership",
		"internal/control/ranklist"},

	// Benchmarks and commands.
	"bench": {"internal/plan/schedule", "rendezvous", "reduce", "mem", "allreduce",
		"observe"},
	"cmd/arbench/internal/compare": {"bench"},
	"cmd/arbench/internal/versus":  {"bench", "cmd/arbench/internal/workload", "internal/control/launcher", "rendezvous"},

	"cmd/arbench/internal/doctor": {"allreduce", "bench", "cmd/internal/counters", "cuda", "internal/control/env", "mem",
		"reduce", "rendezvous", "transport", "verbs",
		"internal/sys/hostinfo"},
	"cmd/arbench/internal/workload": {"allreduce", "bench", "mem", "reduce", "rendezvous", "transport", "transport/inproc"},

	"bench/waiting":              {"allreduce", "reduce", "rendezvous", "transport", "transport/tcp"},
	"cmd/arbench/internal/links": {"allreduce", "bench", "placement", "reduce"},
	"bench/scale": {"allreduce", "reduce", "bench", "internal/plan/tuner", "mem", "pipeline", "internal/engine/job",
		"internal/plan/program", "internal/plan/schedule", "transport", "transport/inproc"},
	"cmd/arbench":         {anything},
	"examples/quickstart": {"allreduce", "reduce"},
	"examples/scheduled":  {"ddp"},
	"examples/recovery":   {"allreduce", "reduce"},

	"cmd/internal/cli":             {"allreduce", "bench", "observe/view"},
	"cmd/internal/counters":        {"bench", "verbs"},
	"cmd/internal/ranks":           {},
	"cmd/arbench/internal/kubectl": {"placement", "cmd/internal/inventory", "cmd/arbench/internal/jobspec", "cmd/arbench/internal/render"},
	"cmd/arbench/internal/render":  {"placement", "cmd/internal/inventory", "cmd/arbench/internal/jobspec"},
	"cmd/arbench/internal/jobspec": {"cmd/internal/inventory", "internal/control/hostlist"},
	"cmd/internal/inventory":       {"placement", "internal/control/hostlist"},

	// Training.
	"ddp/gomlx":                 {"allreduce", "ddp", "mem", "reduce"},
	"ddp/gomlx/internal/gen":    {},
	"ddp/gomlx/examples/charlm": {"ddp", "ddp/gomlx"},
	"ddp/gorgonia":              {"allreduce", "ddp", "mem"},
	"examples/pipelined":        {"allreduce"},
	"examples/sharded":          {"allreduce", "reduce"},
	"ddp":                       {"allreduce", "internal/sys/ctxerr", "internal/control/progress", "mem", "reduce"},
	"internal/test/ddptest":     {"allreduce", "rendezvous"},

	// Cluster simulator.
	"sim":                    {"placement"},
	"sim/internal/allocate":  {},
	"sim/internal/goodput":   {"sim"},
	"sim/workload":           {"sim"},
	"sim/policy":             {"sim", "sim/internal/allocate", "placement"},
	"sim/describe":           {"sim", "placement"},
	"sim/deploy":             {"sim", "internal/net/auth", "internal/control/progress"},
	"sim/report":             {"internal/report/ticks", "sim"},
	"sim/remote":             {"sim", "sim/internal/goodput", "sim/workload", "placement"},
	"sim/internal/hintstudy": {"sim", "sim/describe", "sim/workload", "sim/policy", "sim/report"},
	"sim/kube":               {"sim", "sim/remote", "placement", "deploy/ringsched/plugin"},
	"sim/kube/ringsim-kube":  {"sim/kube", "sim/remote"},
	"sim/internal/reproduce": {"sim", "sim/internal/allocate", "sim/internal/goodput", "sim/policy", "sim/workload"},

	"cmd/ringsim/internal/experiment": {"sim", "sim/policy", "sim/workload"},

	"cmd/ringsim": {anything},

	// Kubernetes scheduler plugin.
	"deploy/ringsched":              {"deploy/ringsched/plugin"},
	"deploy/ringsched/plugin":       {"placement"},
	"deploy/ringsched/controlplane": {"internal/test/kubetest"},
	"deploy/ringsched/test":         {"deploy/ringsched/controlplane", "placement"},

	// End-to-end tests.
	"internal/test/e2e/job":      {"allreduce", "reduce", "internal/test/testhosts"},
	"internal/test/e2e/field":    {},
	"internal/test/e2e/racks":    {},
	"internal/test/e2e/linerate": {},
	"internal/test/e2e/slurm":    {},
	"internal/test/e2e/status":   {},
	"internal/test/e2e/torchrun": {},
	"internal/test/e2e/training": {},

	"internal/test/e2e/kubernetes":    {},
	"internal/test/e2e/detection":     {"internal/test/testhosts", "internal/test/e2e/job"},
	"internal/test/e2e/faults":        {"internal/test/testhosts", "internal/test/etcdtest", "internal/test/e2e/faults/worker"},
	"internal/test/e2e/faults/worker": {"allreduce", "reduce"},
	"cmd/internal/faultworker":        {"internal/test/e2e/faults/worker", "rendezvous/etcd"},
}

// anything is a wildcard that allows every import.
const anything = "*"

// allowedTestImports lists the additional packages that a package's tests may import.
var allowedTestImports = map[string][]string{
	"ddp/gomlx":                    {"rendezvous"},
	"internal/test/e2e/training":   {"allreduce", "ddp", "reduce"},
	"observe/otel":                 {"allreduce", "reduce"},
	"observe/prometheus":           {"allreduce", "reduce", "rendezvous"},
	"internal/test/e2e/soak":       {"allreduce", "reduce", "rendezvous", "transport", "transport/tcp", "internal/net/auth"},
	"observe/view":                 {"allreduce", "reduce"},
	"allreduce/internal/buffers":   {"internal/plan/program", "internal/plan/schedule"},
	"allreduce/internal/bootstrap": {"transport/inproc", "transport/tcp"},
	"allreduce/internal/planner":   {"placement"},
	"cuda": {"allreduce", "rendezvous", "internal/plan/schedule", "transport/shm", "transport/inproc",
		"transport/tcp"},
	"bench":                      {"transport", "transport/inproc"},
	"cuda/gorgonia":              {"reduce", "rendezvous"},
	"pipeline":                   {"transport/inproc"},
	"sim":                        {"sim/workload"},
	"sim/kube":                   {"sim/workload"},
	"sim/policy":                 {"sim/workload"},
	"sim/deploy":                 {"sim/policy", "sim/workload"},
	"sim/remote":                 {"sim/policy"},
	"internal/test/e2e/field":    {"internal/test/e2e/job"},
	"internal/test/e2e/racks":    {"internal/plan/calibration", "placement"},
	"internal/plan/tuner":        {"internal/plan/calibration", "placement"},
	"internal/test/e2e/linerate": {"allreduce", "reduce"},
	"internal/test/e2e/slurm":    {"allreduce", "placement"},
	"internal/test/e2e/torchrun": {"allreduce", "reduce", "rendezvous"},
	"transport/tcp":              {"mem", "internal/net/auth", "internal/net/wire"},
	"transport/transporttest":    {"transport/inproc"},
	"internal/test/e2e/status":   {"allreduce", "reduce", "internal/control/diagnose"},
	"verbs":                      {"transport/tcp"},
}

// testSupport lists the packages that any test may import.
var testSupport = []string{
	"internal/plan/verify",
	"internal/test/ddptest",
	"internal/test/etcdtest",
	"internal/test/kubetest",
	"internal/test/leak",
	"internal/test/testenv",
	"internal/test/testhosts",
	"internal/test/reducetest",
	"rendezvous/rendezvoustest",
	"transport/transporttest",
}

// cgoPackages lists the packages that may import "C".
var cgoPackages = []string{"cuda", "verbs/internal/ibv"}
