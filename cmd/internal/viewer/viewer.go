// Package viewer implements the flags and the serving that the view subcommands share.
package viewer

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/observe/view"
)

// Options holds the flags that the view commands share.
type Options struct {
	Port   int
	Export string

	// Serving, if not nil, is called once the address has been printed.
	Serving func()
}

// AddFlags registers --port and --export.
func (o *Options) AddFlags(f *cli.Flags) {
	f.Add("", "port", "N", "", "port on 127.0.0.1 (default any free port)", cli.Into(&o.Port, cli.Int), cli.NoCompletion)
	f.AddOutput("", "export", "write one self-contained HTML file and exit", &o.Export, cli.Files)
}

// Show fills a viewer with load. It then exports it, or serves it until the process is interrupted.
func (o *Options) Show(out io.Writer, load func(context.Context, *view.Viewer) error) error {
	switch {
	case o.Port < 0 || o.Port > 65535:
		return cli.Usagef("--port %d: want 0 to 65535", o.Port)
	case o.Port != 0 && o.Export != "":
		return cli.Usagef("--port and --export are mutually exclusive")
	}

	ctx, stop := cli.SignalContext()
	defer stop()
	var v view.Viewer
	var files cli.OutputFiles
	defer files.Close()
	files.Add(o.Export, func(w io.Writer) error { return v.Export(ctx, w) })
	if err := files.Err(); err != nil {
		return err
	}

	if err := load(ctx, &v); err != nil {
		return err
	}
	if o.Export != "" {
		return files.Finish()
	}

	server, err := v.Listen(o.Port)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "Open %s\nPress Ctrl-C to stop.\n", server.URL)
	if err == nil {
		if o.Serving != nil {
			o.Serving()
		}
		<-ctx.Done()
	}
	return errors.Join(err, server.Close())
}
