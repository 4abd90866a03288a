package view

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// Limits on request bodies, in bytes.
const (
	maxUpload     = 256 << 20
	maxRunRequest = 4 << 10
)

// A Server serves a [Viewer] on the loopback interface.
type Server struct {
	// URL is the address of the page. It contains the access token.
	URL string

	viewer  *Viewer
	token   string
	http    http.Server
	cancel  context.CancelFunc // cancels all requests
	served  func() error       // waits for http.Serve
	running sync.Mutex         // held during a run
}

// Listen serves v in the background on a port of 127.0.0.1, or on any free port if port is 0. The caller
// must close the Server.
func (v *Viewer) Listen(port int) (*Server, error) {
	l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		return nil, fmt.Errorf("start the viewer: %w", err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{viewer: v, token: rand.Text(), cancel: cancel}
	s.URL = fmt.Sprintf("http://%s/?token=%s", l.Addr(), s.token)
	s.http.Handler = s.authorize(s.routes())
	s.http.ReadHeaderTimeout = time.Minute
	s.http.BaseContext = func(net.Listener) context.Context { return ctx }

	s.served = sync.OnceValue(func() error { return s.http.Serve(l) })
	go func() { _ = s.served() }() // Close reports the error
	return s, nil
}

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", handler(s.page))
	mux.Handle("GET /api/{path...}", handler(s.get))
	mux.Handle("GET /api/export", handler(s.export))
	mux.Handle("POST /api/open/{name}", handler(s.open))
	mux.Handle("POST /api/records", handler(s.openRecords))
	mux.Handle("POST /api/run", handler(s.run))
	mux.Handle("POST /api/snapshot", handler(s.snapshot))
	return mux
}

// Close stops the server. It cancels a run in progress and waits for it to end.
func (s *Server) Close() error {
	s.cancel()
	err := s.http.Close()

	// http.Server.Close does not wait for handlers, and a run must have stopped its ranks.
	s.running.Lock()
	defer s.running.Unlock()

	if serveErr := s.served(); !errors.Is(serveErr, http.ErrServerClosed) {
		return serveErr
	}
	return err
}

// authorize rejects requests from other users, other sites and rebound DNS names. The Host header may
// have any port, as it does through an SSH tunnel.
func (s *Server) authorize(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Cache-Control", "no-store")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("X-Frame-Options", "DENY")

		host := (&url.URL{Host: r.Host}).Hostname()
		origin := r.Header.Get("Origin")
		token := r.URL.Query().Get("token")
		switch {
		case !slices.Contains([]string{"127.0.0.1", "::1", "localhost"}, host):
			http.Error(w, "the host name must be localhost or 127.0.0.1", http.StatusForbidden)
		case origin != "" && origin != "http://"+r.Host:
			http.Error(w, "cross-origin requests are not allowed", http.StatusForbidden)
		case subtle.ConstantTimeCompare([]byte(token), []byte(s.token)) != 1:
			http.Error(w, "missing or wrong token; open the address that the viewer printed", http.StatusForbidden)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// handler sends the error of f as text for the page to show.
func handler(f func(http.ResponseWriter, *http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := f(w, r); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	}
}

func (*Server) page(w http.ResponseWriter, _ *http.Request) error {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	return writePage(w, nil)
}

func (s *Server) get(w http.ResponseWriter, r *http.Request) error {
	data, err := s.viewer.resource(r.Context(), r.PathValue("path"))
	if err != nil {
		return err
	}

	w.Header().Set("Content-Type", "application/octet-stream")
	_, err = w.Write(data)
	return err
}

func (s *Server) export(w http.ResponseWriter, r *http.Request) error {
	w.Header().Set("Content-Disposition", `attachment; filename="run.html"`)
	return s.viewer.Export(r.Context(), w)
}

func (s *Server) open(w http.ResponseWriter, r *http.Request) error {
	data, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxUpload))
	if err != nil {
		return uploadError(err)
	}
	return s.viewer.addFile(r.PathValue("name"), data)
}

// openRecords adds the files of several ranks, which are the parts of a form, as one source.
func (s *Server) openRecords(w http.ResponseWriter, r *http.Request) error {
	r.Body = http.MaxBytesReader(w, r.Body, maxUpload)
	parts, err := r.MultipartReader()
	if err != nil {
		return err
	}

	var all []*observe.Record
	var unreadable []error
	for {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return uploadError(err)
		}

		records, err := observe.Read(part)
		if err != nil {
			unreadable = append(unreadable, fmt.Errorf("%s: %w", part.FileName(), err))
		} else if len(records) == 0 {
			unreadable = append(unreadable, fmt.Errorf("%s has no records", part.FileName()))
		}
		all = append(all, records...)
	}

	if len(all)+len(unreadable) == 0 {
		return errors.New("the form has no files")
	}

	report, err := diagnose.FromFiles(all, errors.Join(unreadable...))
	if err != nil {
		return err
	}
	s.viewer.addRankFiles(report)
	return nil
}

func uploadError(err error) error {
	return fmt.Errorf("%w; pass files over %d MiB to ringo view as arguments", err, maxUpload>>20)
}

func (s *Server) snapshot(_ http.ResponseWriter, r *http.Request) error {
	if s.viewer.snapshot == nil {
		return errors.New("this viewer is not attached to a job")
	}

	report, err := s.viewer.snapshot(r.Context())
	if err != nil {
		return err
	}

	name := "Snapshot at " + time.Now().Format(time.TimeOnly)
	s.viewer.add(newDiagnosedSource(name, report))
	return nil
}

// run streams lines of JSON: any number of Progress values, and then the outcome. The client cancels the
// run by closing the connection. Runs execute one at a time.
func (s *Server) run(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRunRequest))
	if err != nil {
		return err
	}
	var req RunRequest
	if err := json.Unmarshal(body, &req); err != nil {
		return err
	}

	s.running.Lock()
	defer s.running.Unlock()
	if err := r.Context().Err(); err != nil { // canceled while it waited for another run
		return err
	}

	w.Header().Set("Content-Type", "application/x-ndjson")
	send := func(message any) { // a broken connection cancels the context
		_ = json.NewEncoder(w).Encode(message)
		_ = http.NewResponseController(w).Flush()
	}

	if err := s.viewer.Run(r.Context(), req, func(p Progress) { send(p) }); err != nil {
		send(map[string]string{"error": err.Error()})
	} else {
		send(map[string]bool{"verified": true})
	}
	return nil
}
