package versus

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// TestNoLeakedProcesses checks that a command's children are killed when it times out or exits
// without waiting for them. EOF on a FIFO shows that the child is gone.
func TestNoLeakedProcesses(t *testing.T) {
	for name, script := range map[string]string{
		"hangs":  "(sleep 600 >pipe) & sleep 600",
		"leaves": "(sleep 600 >pipe 2>&1) >/dev/null 2>&1 & read line <ready",
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for _, fifo := range []string{"pipe", "ready"} {
				if err := syscall.Mkfifo(fifo, 0o600); err != nil {
					t.Skip(err)
				}
			}
			ended := make(chan error, 1)
			go func() {
				pipe, err := os.Open("pipe") // blocks until the child opens the FIFO
				if err != nil {
					ended <- err
					return
				}
				defer pipe.Close()
				if name == "leaves" {
					err = os.WriteFile(filepath.Join(".", "ready"), []byte("go\n"), 0)
				}
				if err == nil {
					err = pipe.SetReadDeadline(time.Now().Add(time.Minute))
				}
				if err == nil {
					_, err = pipe.Read(make([]byte, 1))
				}
				ended <- err
			}()
			_, _ = runWithTimeout(context.Background(), 2*time.Second, shell("gloo", name, script))
			if err := <-ended; err == nil || os.IsTimeout(err) {
				t.Errorf("child process is still running: %v", err)
			}
		})
	}
}
