package archtest

import (
	"go/ast"
	"go/token"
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
	"imports":     checkImports,
	"collectives": checkCollectives,
	"modules":     checkModules,
	"errors":      checkErrorDocs,
}

var unsafeFile = regexp.MustCompile(`_unsafe(_[a-z0-9]+)*\.go$`)

// checkImports enforces the import tables and confines cgo and package unsafe.
func checkImports(r *repository, report reporter) {
	for _, f := range r.files {
		dir := path.Dir(f.path)
		allowed, ok := allowedImports[dir]
		if !ok {
			report("%s: add package %s to internal/test/archtest/imports_test.go", f.path, dir)
			continue
		}
		if f.test {
			allowed = slices.Concat(allowed, allowedTestImports[dir], testSupport, []string{dir})
		}
		cgo := slices.Contains(cgoPackages, dir)
		for _, spec := range f.syntax.Imports {
			switch pkg, local := strings.CutPrefix(stringValue(spec.Path), root+"/"); {
			case local && !slices.Contains(allowed, pkg) && !slices.Contains(allowed, anything):
				report("%s: %s may not import %s; see internal/test/archtest/imports_test.go", f.path, dir, pkg)
			case pkg == "C" && !cgo:
				report("%s: cgo is allowed only in %s", f.path, strings.Join(cgoPackages, ", "))
			case pkg == "unsafe" && !cgo && !unsafeFile.MatchString(f.path):
				report("%s: a file that imports unsafe must be named *_unsafe.go", f.path)
			}
		}
	}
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
		for n := range ast.Preorder(f.syntax) {
			var operands []ast.Expr
			switch n := n.(type) {
			case *ast.BinaryExpr:
				operands = []ast.Expr{n.X, n.Y}
			case *ast.CaseClause:
				operands = n.List
			}
			for _, x := range operands {
				if s, ok := x.(*ast.SelectorExpr); ok && slices.Contains(collectives, s.Sel.Name) {
					if pkg, ok := s.X.(*ast.Ident); ok && pkg.Name == "schedule" {
						report("%v: comparison with schedule.%s; test a property of the collective instead",
							r.fset.Position(x.Pos()), s.Sel.Name)
					}
				}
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
		for _, m := range requirement.FindAllStringSubmatch(text, -1) {
			module, direct := m[1], m[2] == ""
			if direct && !strings.HasPrefix(module+"/", root+"/") && !strings.Contains(r.texts[doc], "`"+module+"`") {
				report("%s: dependency %s is missing from %s", name, module, doc)
			}
		}
	}
}

// errorsDoc has a section "Errors" with a table that quotes error messages in its first column.
const errorsDoc = "docs/DEPLOY.md"

var codeSpan = regexp.MustCompile("`([^`]+)`")

// checkErrorDocs checks that errorsDoc covers every sentinel error of package allreduce, and that
// every message it quotes occurs in the source or is the text of an errno.
func checkErrorDocs(r *repository, report reporter) {
	_, table, _ := strings.Cut(r.texts[errorsDoc], "\n## Errors\n")
	var messages []string
	for e := syscall.Errno(1); e < 133; e++ {
		messages = append(messages, e.Error())
	}
	for _, f := range r.files {
		if f.test {
			continue
		}
		messages = append(messages, stringLiterals(f.syntax)...)
		if path.Dir(f.path) != "allreduce" {
			continue
		}
		for n := range ast.Preorder(f.syntax) {
			if v, ok := n.(*ast.ValueSpec); ok && strings.HasPrefix(v.Names[0].Name, "Err") {
				for _, text := range stringLiterals(v) {
					if !strings.Contains(table, "`"+text) {
						report("%s: error %q is missing from %s", f.path, text, errorsDoc)
					}
				}
			}
		}
	}
	all := strings.Join(messages, "\x00")
	for row := range strings.Lines(table) {
		if cells := strings.Split(row, "|"); len(cells) >= 3 {
			for _, m := range codeSpan.FindAllStringSubmatch(cells[1], -1) {
				if !strings.Contains(all, m[1]) {
					report("%s: message %q does not occur in the source", errorsDoc, m[1])
				}
			}
		}
	}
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
