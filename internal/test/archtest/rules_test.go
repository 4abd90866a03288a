package archtest

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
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
	"errors":      checkErrorDocs,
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
				report("%v: use of %s; take a transport.Host from the bootstrap instead (docs/adr/waiting.md)", r.fset.Position(n.Pos()), name)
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

// errorsDoc has a section "Errors" with tables that quote error messages in their first column.
const errorsDoc = "docs/reference/errors.md"

var codeSpan = regexp.MustCompile("`([^`]+)`")

// checkErrorDocs checks that errorsDoc covers every sentinel error of package allreduce, and that
// every message it quotes occurs in the source or is the text of an errno.
func checkErrorDocs(r *repository, report reporter) {
	_, table, _ := strings.Cut(r.texts[errorsDoc], "\n## Errors\n")
	quoted := quotedMessages(table)

	for _, s := range sentinelsOf(r, "allreduce") {
		summary, _, _ := strings.Cut(s.message(r), ";") // the rest is advice, which has a column of its own
		switch {
		case summary == "":
			report("%s: cannot find the message of %s", s.file.path, s.name)
		case !slices.Contains(quoted, summary):
			report("%s: error %q is missing from %s", s.file.path, summary, errorsDoc)
		}
	}

	known := knownMessages(r)
	for _, text := range quoted {
		if !strings.Contains(known, text) {
			report("%s: message %q does not occur in the source", errorsDoc, text)
		}
	}
}

// A sentinel is a package-level variable whose name starts with Err.
type sentinel struct {
	name  string
	value ast.Expr
	file  goFile
}

// sentinelsOf returns the sentinels of the package in dir, except those of its tests.
func sentinelsOf(r *repository, dir string) []sentinel {
	var found []sentinel
	for _, f := range r.files {
		if f.test || path.Dir(f.path) != dir {
			continue
		}
		for _, spec := range packageVariables(f.syntax) {
			for i, value := range spec.Values {
				if name := spec.Names[i].Name; strings.HasPrefix(name, "Err") {
					found = append(found, sentinel{name: name, value: value, file: f})
				}
			}
		}
	}
	return found
}

func packageVariables(file *ast.File) []*ast.ValueSpec {
	var specs []*ast.ValueSpec
	for _, decl := range file.Decls {
		if d, ok := decl.(*ast.GenDecl); ok && d.Tok == token.VAR {
			for _, spec := range d.Specs {
				specs = append(specs, spec.(*ast.ValueSpec))
			}
		}
	}
	return specs
}

// message returns the text of s, or "" if it is unknown. It follows an alias such as errs.ErrClosed to
// the package that creates the error.
func (s sentinel) message(r *repository) string {
	alias, isAlias := s.value.(*ast.SelectorExpr)
	if !isAlias {
		return strings.Join(stringLiterals(s.value), "")
	}

	dir := importedDir(s.file.syntax, types.ExprString(alias.X))
	for _, original := range sentinelsOf(r, dir) {
		if original.name == alias.Sel.Name {
			return original.message(r)
		}
	}
	return ""
}

// importedDir returns the directory of the package of this repository that file imports under the given
// name, or "".
func importedDir(file *ast.File, name string) string {
	for _, spec := range file.Imports {
		dir, local := strings.CutPrefix(stringValue(spec.Path), root+"/")
		importedAs := path.Base(dir)
		if spec.Name != nil {
			importedAs = spec.Name.Name
		}
		if local && importedAs == name {
			return dir
		}
	}
	return ""
}

// knownMessages returns the texts of the errnos and all string literals outside tests. They are
// separated by NUL bytes, so that a search cannot match across two of them.
func knownMessages(r *repository) string {
	const lastErrno = 132 // ERFKILL on Linux
	var messages []string
	for e := syscall.Errno(1); e <= lastErrno; e++ {
		messages = append(messages, e.Error())
	}
	for _, f := range r.files {
		if !f.test {
			messages = append(messages, stringLiterals(f.syntax)...)
		}
	}
	return strings.Join(messages, "\x00")
}

// quotedMessages returns the code spans in the first column of a Markdown table.
func quotedMessages(table string) []string {
	var messages []string
	for row := range strings.Lines(table) {
		cells := strings.Split(row, "|") // cells[0] precedes the first bar
		if len(cells) < 3 {
			continue
		}
		for _, match := range codeSpan.FindAllStringSubmatch(cells[1], -1) {
			messages = append(messages, match[1])
		}
	}
	return messages
}

func stringLiterals(node ast.Node) (values []string) {
	for n := range ast.Preorder(node) {
		if l, ok := n.(*ast.BasicLit); ok && l.Kind == token.STRING {
			values = append(values, stringValue(l))
		}
	}
	return values
}

func stringValue(l *ast.BasicLit) string {
	s, _ := strconv.Unquote(l.Value) // validated by the parser
	return s
}
