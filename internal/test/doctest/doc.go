// Package doctest tests the documents. It checks the links of every Markdown file, the documents that
// code and scripts mention, and the fenced blocks of README.md and each guide.
//
// The blocks of a page run in order in one shell, with ringo, arbench and ringsim on PATH. The shell starts in
// the empty Go module that the installation guide creates for a checkout, and the go command downloads nothing.
// A block's language says what happens:
//
//	sh       The commands must succeed.
//	console  The lines that start with "$ " must succeed. The lines below each one must appear in its
//	         output, in order. Spacing is ignored, and "..." matches anything.
//	text     Nothing is tested.
//
// Comments on the lines before a block take precedence, and all other languages need one:
//
//	<!-- file: NAME -->   The block is written to that file. Go files must compile.
//	<!-- from: PATH -->   The block must be an excerpt of that file of the repository, which other
//	                      tests run. Indentation is ignored. It can be combined with "file".
//	<!-- needs: WHAT -->  The block cannot run here. Only its uses of the three commands are checked.
//
// A reader follows all pages in one module, whereas the test runs them in parallel, each in its own. It therefore
// checks that no two pages leave the same file, or files in the same directory, and that none leaves a Go package
// at the top, where it would collide with the reader's own.
//
// Commands run only on Linux, and not with -short. To test one page:
//
//	go test ./internal/test/doctest -run '/^tutorial.md'
package doctest
