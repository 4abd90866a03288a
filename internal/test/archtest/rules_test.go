package archtest

import (
	"go/ast"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A rule calls report for each violation that it finds in r.
type rule func(r *repository, report reporter)

type reporter func(format string, args ...any)

var rules = map[string]rule{
	"layers":      checkLayers,
	"unsafe":      checkUnsafeImports,
	"collectives": checkCollectives,
	"cpus":        checkCPUCounts,
	"documented":  checkPackageDocs,
	"modules":     checkModules,
	"internal":    checkInternalImports,
}

var collectives = []string{
	"AllReduce", "ReduceScatter", "AllGather", "Broadcast", "Reduce", "Gather", "Scatter", "AllToAll", "Scan",
}

// checkCollectives reports code that branches on a specific collective. Such code should query the
// collective's properties instead, so that a new collective needs only an entry in package schedule.
func checkCollectives(r *repository, report reporter) {
	for _, f := range r.files {
		if f.test {
			continue
		}
		for _, x := range operands(f.syntax) {
			if name, ok := collectiveName(x); ok {
				report("%v: comparison with schedule.%s; test a property of the collective instead",
					r.fset.Position(x.Pos()), name)
			}
		}
	}
}

// operands returns the operands of all binary expressions in file, and the values of all cases.
func operands(file *ast.File) []ast.Expr {
	var found []ast.Expr
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.BinaryExpr:
			found = append(found, n.X, n.Y)
		case *ast.CaseClause:
			found = append(found, n.List...)
		}
	}
	return found
}

// collectiveName reports whether x is a constant such as schedule.AllReduce, and returns its name.
func collectiveName(x ast.Expr) (name string, ok bool) {
	selector, ok := x.(*ast.SelectorExpr)
	if !ok {
		return "", false
	}
	pkg, ok := selector.X.(*ast.Ident)
	if !ok || pkg.Name != "schedule" {
		return "", false
	}
	return selector.Sel.Name, slices.Contains(collectives, selector.Sel.Name)
}

// cpuQueries lists the functions that reveal the CPUs of a process or machine, and the files of the library
// that may use each.
var cpuQueries = map[string][]string{
	"runtime.NumCPU":         {"internal/sys/hostinfo/cpus.go"},
	"unix.SchedGetaffinity":  {"internal/sys/hostinfo/cpus_linux.go", "transport/internal/stream/affinity_linux.go"},
	"hostinfo.ReadAllowance": {"allreduce/internal/bootstrap/host.go"},
	"hostinfo.OnlineCPUs":    {"allreduce/internal/bootstrap/host.go"},
	"hostinfo.AllowedCPUs":   {"verbs/transport.go"}, // to find the nearest NIC

	// ddp only warns, and spinwait decides how to yield to the goroutines of its own process.
	"runtime.GOMAXPROCS": {"internal/sys/hostinfo/cpus.go", "ddp/job.go", "internal/sys/spinwait/goroutines.go"},
}

// toolDirs holds the programs and test support, which are not part of the library.
var toolDirs = []string{"bench/", "cmd/", "sim/", "internal/test/"}

// checkCPUCounts reports library code that could decide by itself whether the host is oversubscribed.
func checkCPUCounts(r *repository, report reporter) {
	for _, f := range r.files {
		isTool := slices.ContainsFunc(toolDirs, func(dir string) bool { return strings.HasPrefix(f.path, dir) })
		if f.test || isTool {
			continue
		}
		for n := range ast.Preorder(f.syntax) {
			selector, ok := n.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			name := types.ExprString(selector)
			if files, restricted := cpuQueries[name]; restricted && !slices.Contains(files, f.path) {
				report("%v: use of %s; take a transport.Host from the bootstrap instead (docs/internals/design.md)", r.fset.Position(n.Pos()), name)
			}
		}
	}
}

// requirement matches a require line of a go.mod file formatted by the go command.
var requirement = regexp.MustCompile(`(?m)^(?:require |\t)(\S+) v\S+( // indirect)?`)

// checkModules checks that every module can be installed and documents its direct dependencies.
func checkModules(r *repository, report reporter) {
	const doc = "docs/DEPENDENCIES.md"
	for name, text := range r.texts {
		if path.Base(name) != "go.mod" {
			continue
		}
		if strings.Contains(text, "\nreplace ") {
			report("%s: replace directives break go install; move them to go.work", name)
		}

		for _, match := range requirement.FindAllStringSubmatch(text, -1) {
			module := match[1]
			direct := match[2] == ""
			external := !strings.HasPrefix(module+"/", root+"/")
			documented := strings.Contains(r.texts[doc], "`"+module+"`")
			if direct && external && !documented {
				report("%s: dependency %s is missing from %s", name, module, doc)
			}
		}
	}
}

func stringValue(l *ast.BasicLit) string {
	s, _ := strconv.Unquote(l.Value) // validated by the parser
	return s
}
