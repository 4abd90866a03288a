package archtest

import (
	"fmt"
	"go/ast"
	"path"
	"slices"
	"strings"
)

// fileOrder lists the files of packages in the order in which one reads them: a function calls functions of its own file and of those
// below it. So whoever begins at the top meets nothing that has to be looked up above. Packages that are not listed have no order.
var fileOrder = map[string][]string{
	"internal/program":          {"internal/program", "short", "compile", "direct", "flow", "value"},
	"pipeline":                  {"runner", "transfer", "device", "eager", "relay", "message", "loop", "post", "register", "reap", "stamps", "work", "place", "links", "site", "channel", "window", "units", "config"},
	"internal/engine/intranode": {"run", "retrieve", "windows", "work", "devices", "short", "handles", "lines", "operation", "node", "ways", "probe", "segment", "segment_unsafe", "claim_amd64", "claim_other"},
}

// findUpwardCalls finds functions that call one of a file further up. It goes by names, and so leaves out those that are exported or that
// several functions of the package have.
func findUpwardCalls(t *Tree) (bad []Offence) {
	for dir, order := range fileOrder {
		place, home := map[string]int{}, map[string]string{} // home has methods with a dot before their names
		for i, name := range order {
			place[name] = i
		}
		var files []*File
		for _, f := range t.Files {
			if f.Dir != dir || f.Test {
				continue
			}
			files = append(files, f)
			name := fileName(f)
			if _, listed := place[name]; !listed && name != "doc" {
				bad = append(bad, Offence{File: f.Path, What: "the file has no place in fileOrder"})
			}
			for _, d := range f.Syntax.Decls {
				if fn, ok := d.(*ast.FuncDecl); ok && !fn.Name.IsExported() {
					key := fn.Name.Name
					if fn.Recv != nil {
						key = "." + key
					}
					if _, twice := home[key]; twice {
						home[key] = ""
					} else {
						home[key] = name
					}
				}
			}
		}
		for _, f := range files {
			ast.Inspect(f.Syntax, func(n ast.Node) bool {
				call, ok := n.(*ast.CallExpr)
				if !ok {
					return true
				}
				called := ""
				switch x := call.Fun.(type) {
				case *ast.Ident:
					called = x.Name
				case *ast.SelectorExpr:
					called = "." + x.Sel.Name
				}
				if to := home[called]; to != "" && place[to] < place[fileName(f)] {
					bad = append(bad, Offence{File: f.Path, Line: t.line(call), What: fmt.Sprintf("%s is in %s.go, further up", strings.TrimPrefix(called, "."), to)})
				}
				return true
			})
		}
	}
	return bad
}

func fileName(f *File) string { return strings.TrimSuffix(path.Base(f.Path), ".go") }

// maxFields is how many fields a type has at most: one with more has several concerns.
const maxFields = 20

// findWideTypes finds types with more fields.
func findWideTypes(t *Tree) (bad []Offence) {
	for _, f := range t.Files {
		if f.Test || f.Generated {
			continue
		}
		ast.Inspect(f.Syntax, func(n ast.Node) bool {
			spec, ok := n.(*ast.TypeSpec)
			if !ok {
				return true
			}
			s, ok := spec.Type.(*ast.StructType)
			if !ok {
				return true
			}
			fields := 0
			for _, field := range s.Fields.List {
				fields += max(1, len(field.Names))
			}
			if fields > maxFields {
				bad = append(bad, Offence{File: f.Path, Line: t.line(spec), What: fmt.Sprintf("%s has %d fields", spec.Name.Name, fields)})
			}
			return true
		})
	}
	return bad
}

// collectiveNames are those that only the table of package schedule knows. Others ask it what they need to know.
var collectiveNames = []string{"AllReduce", "ReduceScatter", "AllGather", "Broadcast", "Reduce", "Gather", "Scatter", "AllToAll", "Scan"}

// findNameQuestions finds conditions that ask for a collective by its name.
func findNameQuestions(t *Tree) (bad []Offence) {
	for _, f := range t.Files {
		if f.Test {
			continue
		}
		asks := func(x ast.Expr) {
			if s, ok := x.(*ast.SelectorExpr); ok && slices.Contains(collectiveNames, s.Sel.Name) {
				if p, ok := s.X.(*ast.Ident); ok && p.Name == "internal/schedule" {
					bad = append(bad, Offence{File: f.Path, Line: t.line(x), What: "asks whether a collective is " + s.Sel.Name})
				}
			}
		}
		ast.Inspect(f.Syntax, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.BinaryExpr:
				asks(n.X)
				asks(n.Y)
			case *ast.CaseClause:
				for _, x := range n.List {
					asks(x)
				}
			}
			return true
		})
	}
	return bad
}
