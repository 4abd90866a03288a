package archtest

import (
	"flag"
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite the lists in the directory api")

// TestAPI compares the exported names of every importable package with its list in the directory api, so
// that each change to them shows in a review.
func TestAPI(t *testing.T) {
	const fix = `if the change is intended, run "go test ./internal/test/archtest -run TestAPI -update"`

	current := map[string]string{}
	for pkg, lines := range publicAPI(load(t, os.DirFS(rootDir))) {
		file := filepath.Join(rootDir, "api", strings.ReplaceAll(pkg, "/", "-")+".txt")
		current[file] = strings.Join(lines, "\n") + "\n"
	}
	recordedFiles, err := filepath.Glob(filepath.Join(rootDir, "api", "*.txt"))
	require.NoError(t, err)

	if *update {
		for _, file := range recordedFiles {
			require.NoError(t, os.Remove(file))
		}
		for file, text := range current {
			require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
		}
		return
	}

	for _, file := range recordedFiles {
		assert.NotEmpty(t, current[file], "the package of %s is gone; %s", file, fix)
	}
	for file, text := range current {
		recorded, err := os.ReadFile(file)
		if assert.NoError(t, err, fix) {
			assert.Equal(t, string(recorded), text, "%s is out of date; %s", file, fix)
		}
	}
}

func TestAPIIncludesAllReachableNames(t *testing.T) {
	r := load(t, fstest.MapFS{
		"p/p.go": {Data: []byte(`package p
			import "` + root + `/internal/q"
			const (A Kind = iota; B; c)
			var V, w int
			func F[T any](a, b T) (err error)
			type Alias = q.T
			type I interface { io.Closer; M(n int); m() }
			type S struct { *inner; X, y int }
			type inner struct { Promoted bool }
			func (*inner) Method()`)},
		"p/p_windows.go":  {Data: []byte("package p; func Windows()")},
		"p/p_test.go":     {Data: []byte("package p; func Test()")},
		"command/main.go": {Data: []byte("package main; func F()")},
		"internal/q/q.go": {Data: []byte("package q; type T struct { Field int }; func (T) Method()")},
	})

	want := []string{
		"const A Kind",
		"const B Kind",
		"func F[T any](T, T) error",
		"func Windows()",
		"method (*S) Method()",
		"method (Alias) Method()",
		"type Alias = q.T",
		"type Alias struct, Field int",
		"type I interface",
		"type I interface, M(int)",
		"type I interface, embedded io.Closer",
		"type S struct",
		"type S struct, Promoted bool",
		"type S struct, X int",
		"var V int",
	}
	assert.Equal(t, map[string][]string{"p": want}, publicAPI(r))
}

// publicAPI returns one line for each exported name of each importable package, in a format like that of
// Go's own api files. It reads only syntax, and thereby covers all modules and platforms without building them.
func publicAPI(r *repository) map[string][]string {
	packages := map[string][]goFile{}
	for _, f := range r.files {
		if !f.test && f.syntax.Name.Name != "main" {
			dir := path.Dir(f.path)
			packages[dir] = append(packages[dir], f)
		}
	}

	api := map[string][]string{}
	for dir, files := range packages {
		if isInternal(dir) {
			continue
		}
		list := apiList{packages: packages}
		for _, f := range files {
			list.addFile(f)
		}
		if len(list.lines) > 0 {
			slices.Sort(list.lines)
			api[dir] = slices.Compact(list.lines) // a name may be declared once per platform
		}
	}
	return api
}

// An apiList collects the lines of one package.
type apiList struct {
	packages map[string][]goFile // of the whole repository, by directory
	lines    []string
}

func (l *apiList) add(format string, args ...any) {
	l.lines = append(l.lines, fmt.Sprintf(format, args...))
}

func (l *apiList) addFile(f goFile) {
	for _, decl := range f.syntax.Decls {
		switch d := decl.(type) {
		case *ast.FuncDecl:
			if d.Recv == nil && d.Name.IsExported() {
				l.add("func %s%s", d.Name, signature(d.Type))
			}
		case *ast.GenDecl:
			if d.Tok == token.CONST || d.Tok == token.VAR {
				l.addValues(d)
			}
		}
	}
	for _, spec := range typeSpecs(f) {
		if spec.Name.IsExported() {
			l.add("type %s%s %s", spec.Name, typeParameters(spec.TypeParams), definition(spec))
			l.addMembers(spec.Name.Name, path.Dir(f.path), spec.Name.Name)
		}
	}
}

// addValues adds constants or variables, with their types if d states them.
func (l *apiList) addValues(d *ast.GenDecl) {
	var typ string // a constant without a type or value repeats the previous one
	for _, spec := range d.Specs {
		value := spec.(*ast.ValueSpec)
		switch {
		case value.Type != nil:
			typ = " " + types.ExprString(value.Type)
		case value.Values != nil:
			typ = ""
		}
		for _, name := range value.Names {
			if name.IsExported() {
				l.add("%s %s%s", d.Tok, name, typ)
			}
		}
	}
}

// addMembers adds the fields and methods of the named type of the package in dir, as members of owner.
func (l *apiList) addMembers(owner, dir, name string) {
	for _, f := range l.packages[dir] {
		l.addMethods(owner, f, name)
		for _, spec := range typeSpecs(f) {
			if spec.Name.Name != name {
				continue
			}
			switch t := spec.Type.(type) {
			case *ast.StructType:
				l.addFields(owner, "struct", f, t.Fields)
			case *ast.InterfaceType:
				l.addFields(owner, "interface", f, t.Methods)
			default:
				l.addUnlisted(owner, f, t)
			}
		}
	}
}

func (l *apiList) addMethods(owner string, f goFile, typeName string) {
	for _, decl := range f.syntax.Decls {
		d, ok := decl.(*ast.FuncDecl)
		if !ok || d.Recv == nil || !d.Name.IsExported() {
			continue
		}
		receiver := d.Recv.List[0].Type
		if baseName(receiver) == typeName {
			renamed := strings.Replace(types.ExprString(receiver), typeName, owner, 1)
			l.add("method (%s) %s%s", renamed, d.Name, signature(d.Type))
		}
	}
}

func (l *apiList) addFields(owner, kind string, f goFile, fields *ast.FieldList) {
	for _, field := range fields.List {
		typ := " " + types.ExprString(field.Type)
		if method, ok := field.Type.(*ast.FuncType); ok && kind == "interface" {
			typ = signature(method)
		}
		for _, name := range field.Names {
			if name.IsExported() {
				l.add("type %s %s, %s%s", owner, kind, name, typ)
			}
		}

		if embedded := field.Names == nil; embedded {
			l.addUnlisted(owner, f, field.Type)
			if _, name := resolveType(f, field.Type); ast.IsExported(name) || kind == "interface" {
				l.add("type %s %s, embedded%s", owner, kind, typ)
			}
		}
	}
}

// addUnlisted adds the members that owner gets from typ, if that is unexported or internal. Users can reach
// them, but no other list has them.
func (l *apiList) addUnlisted(owner string, f goFile, typ ast.Expr) {
	if dir, name := resolveType(f, typ); isInternal(dir) || !ast.IsExported(name) {
		l.addMembers(owner, dir, name)
	}
}

// resolveType returns the directory and the name of a type that f refers to.
func resolveType(f goFile, typ ast.Expr) (dir, name string) {
	if pkg, name, imported := strings.Cut(baseName(typ), "."); imported {
		return importedDir(f.syntax, pkg), name
	}
	return path.Dir(f.path), baseName(typ)
}

// baseName returns typ without a leading star and without type arguments.
func baseName(typ ast.Expr) string {
	name, _, _ := strings.Cut(types.ExprString(typ), "[")
	return strings.TrimPrefix(name, "*")
}

func typeSpecs(f goFile) []*ast.TypeSpec {
	var specs []*ast.TypeSpec
	for _, decl := range f.syntax.Decls {
		if d, ok := decl.(*ast.GenDecl); ok && d.Tok == token.TYPE {
			for _, spec := range d.Specs {
				specs = append(specs, spec.(*ast.TypeSpec))
			}
		}
	}
	return specs
}

// definition returns what follows the name of a type, without its members.
func definition(spec *ast.TypeSpec) string {
	text := types.ExprString(spec.Type)
	switch spec.Type.(type) {
	case *ast.StructType:
		text = "struct"
	case *ast.InterfaceType:
		text = "interface"
	}
	if spec.Assign.IsValid() {
		return "= " + text
	}
	return text
}

// signature returns what follows the name of a function, without the names of parameters and results.
func signature(f *ast.FuncType) string {
	unnamed := &ast.FuncType{Params: withoutNames(f.Params), Results: withoutNames(f.Results)}
	return typeParameters(f.TypeParams) + strings.TrimPrefix(types.ExprString(unnamed), "func")
}

func withoutNames(fields *ast.FieldList) *ast.FieldList {
	unnamed := new(ast.FieldList)
	if fields == nil {
		return unnamed
	}
	for _, field := range fields.List {
		for range max(1, len(field.Names)) {
			unnamed.List = append(unnamed.List, &ast.Field{Type: field.Type})
		}
	}
	return unnamed
}

func typeParameters(fields *ast.FieldList) string {
	if fields == nil {
		return ""
	}
	var parameters []string
	for _, field := range fields.List {
		for _, name := range field.Names {
			parameters = append(parameters, name.Name+" "+types.ExprString(field.Type))
		}
	}
	return "[" + strings.Join(parameters, ", ") + "]"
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
