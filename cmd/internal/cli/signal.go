package cli

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// SignalContext returns a context that SIGINT, SIGTERM and SIGHUP cancel, so that a command can stop its
// child processes and remove its temporary files. SIGHUP stays ignored under nohup.
func SignalContext() (context.Context, context.CancelFunc) {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(context.Background(), signals...)
}

// InterruptContext returns a context that the first SIGINT or SIGTERM cancels. A second signal has its
// default effect and kills the process.
func InterruptContext() (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx, stop
}

// ReraiseInterrupt kills this process with SIGINT. A shell stops an enclosing loop only if the
// command dies from the signal.
func ReraiseInterrupt() {
	signal.Reset(os.Interrupt)
	_ = syscall.Kill(os.Getpid(), syscall.SIGINT)
	time.Sleep(time.Second) // wait for delivery
}
