package archtest

import (
	"go/doc"
	"maps"
	"path"
	"slices"
)

// checkPackageDocs reports the packages that users can import and that lack an overview or an example.
func checkPackageDocs(r *repository, report reporter) {
	public := map[string]bool{}
	hasOverview := map[string]bool{}
	hasExample := map[string]bool{}
	for _, f := range r.files {
		dir := path.Dir(f.path)
		switch {
		case f.test:
			hasExample[dir] = hasExample[dir] || len(doc.Examples(f.syntax)) > 0
		case f.syntax.Name.Name != "main" && !isInternal(dir):
			public[dir] = true
			hasOverview[dir] = hasOverview[dir] || f.syntax.Doc != nil
		}
	}

	delete(public, "pipeline") // only package allreduce can use it, as its overview says

	for _, dir := range slices.Sorted(maps.Keys(public)) {
		if !hasOverview[dir] {
			report("%s has no package comment", dir)
		}
		if !hasExample[dir] {
			report("%s has no Example function; add one, or move the package under internal", dir)
		}
	}
}
