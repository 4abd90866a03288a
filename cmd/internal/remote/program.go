package remote

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"debug/buildinfo"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
)

// programInfo identifies the program of the ranks.
type programInfo struct {
	// Path is the absolute path on the launcher's host, or a name to look up in each host's PATH.
	Path   string
	Size   int64
	Digest [sha256.Size]byte
}

// IsCopied reports whether the hosts run the launcher's file for the program with the given name. A bare
// name such as python3 usually depends on its installation, so each host runs its own, unless it is a Go
// program such as arbench.
func IsCopied(name string) bool {
	if strings.Contains(name, "/") {
		return true
	}
	path, err := exec.LookPath(name)
	if err != nil {
		return false
	}
	_, err = buildinfo.ReadFile(path)
	return err == nil
}

// A source is a file that is sent to the hosts. It stays open, so all get the same one even if a build
// replaces it meanwhile.
type source struct {
	programInfo
	file *os.File // nil if the hosts have their own
}

// openProgram returns the source for the program with the given name.
func openProgram(name string) (*source, error) {
	if !IsCopied(name) {
		return &source{programInfo: programInfo{Path: name}}, nil
	}

	path, err := exec.LookPath(name)
	if err != nil {
		return nil, err
	}
	s, err := openSource(path)
	if err != nil {
		return nil, err
	}
	if err := s.computeDigest(); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func openSource(path string) (*source, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err != nil {
		file.Close()
		return nil, err
	}
	return &source{programInfo: programInfo{Path: path, Size: info.Size()}, file: file}, nil
}

// reader returns a new reader of the whole file.
func (s *source) reader() io.Reader { return io.NewSectionReader(s.file, 0, s.Size) }

func (s *source) computeDigest() error {
	hash := sha256.New()
	_, err := io.Copy(hash, s.reader())
	hash.Sum(s.Digest[:0])
	return err
}

func (s *source) close() {
	if s.file != nil {
		s.file.Close()
	}
}

// isInPlace reports whether this host has the same file at the same path, as on a shared file system. The
// file must belong to this user or to root, because its owner could change it after the check.
func (p programInfo) isInPlace() bool {
	if _, err := exec.LookPath(p.Path); err != nil {
		return false
	}
	s, err := openSource(p.Path)
	if err != nil {
		return false
	}
	defer s.close()

	info, err := s.file.Stat()
	if err != nil || s.Size != p.Size {
		return false
	}
	owner := int(info.Sys().(*syscall.Stat_t).Uid)
	isTrusted := owner == 0 || owner == os.Getuid()
	return isTrusted && s.computeDigest() == nil && s.Digest == p.Digest
}

// checkRunnable returns an error if this host evidently cannot run the file at path. It does not run it.
func checkRunnable(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	firstLine, _ := bufio.NewReader(file).ReadSlice('\n') // whatever fits into the buffer will do
	if command, isScript := bytes.CutPrefix(firstLine, []byte("#!")); isScript {
		return checkInterpreter(strings.Fields(string(command)))
	}
	if runtime.GOOS != "linux" {
		return nil
	}

	fix := fmt.Sprintf("build it with GOOS=linux GOARCH=%s", runtime.GOARCH)
	program, err := elf.NewFile(file)
	if err != nil {
		return fmt.Errorf("it is neither a Linux executable nor a script that starts with #!; %s", fix)
	}
	self, err := elf.Open("/proc/self/exe")
	if err != nil {
		return nil // there is nothing to compare with
	}
	defer self.Close()
	if program.Machine != self.Machine {
		return fmt.Errorf("its architecture is %v, want %v; %s", program.Machine, self.Machine, fix)
	}
	return checkLibraries(path, program)
}

// checkInterpreter checks the words after the "#!" of a script.
func checkInterpreter(words []string) error {
	if len(words) == 0 {
		return errors.New("its #! line names no interpreter")
	}

	needed := words[:1]
	usesEnv := filepath.Base(words[0]) == "env" && len(words) == 2 && !strings.HasPrefix(words[1], "-")
	if usesEnv {
		needed = words
	}
	for _, name := range needed {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("its interpreter is missing: %w", err)
		}
	}
	return nil
}

// checkLibraries has the dynamic linker of program, if any, find its shared libraries, as ldd(1) does.
func checkLibraries(path string, program *elf.File) error {
	for _, segment := range program.Progs {
		if segment.Type != elf.PT_INTERP {
			continue
		}
		linker, err := io.ReadAll(segment.Open())
		if err != nil {
			return err
		}

		// The linker derives $ORIGIN from the path that it is given, but from the target of a link otherwise.
		target, err := filepath.EvalSymlinks(path)
		if err != nil {
			return err
		}
		var complaints tail
		list := exec.Command(strings.TrimRight(string(linker), "\x00"), "--list", target)
		list.Stderr = &complaints
		if err := list.Run(); err != nil {
			return fmt.Errorf("its shared libraries do not load (%s); install them, pass -x LD_LIBRARY_PATH, or link it statically",
				complaints.or(err.Error()))
		}
	}
	return nil
}
