// Package locality finds out where in its cluster a process runs.
package locality

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/placement"
)

// Of is the place of the process that has these variables, as in "block=b1/rack=r7/node=n3": domains from the outermost to the
// node. It is "" if nothing says it. The levels of h, if there is a hint, say which labels of a Kubernetes node count. The
// error says why a source that exists does not answer; the place is then another source's, or "".
//
//	RINGO_NODE            the labels of this Kubernetes node, where the pod may read them
//	RINGO_PLACE           the place itself, as ringsched writes it on the pod; or without the names of levels: b1/r7/n3
//	SLURM_TOPOLOGY_ADDR   the switches above the node
func Of(ctx context.Context, getenv func(string) string, h *placement.Hint) (place string, err error) {
	if node := getenv("RINGO_NODE"); node != "" {
		labels, failed := known.of(ctx, getenv, node)
		if failed == nil {
			return placement.PlaceOf(node, labels, h), nil
		}
		err = fmt.Errorf("the labels of node %s: %w", node, failed)
	}
	if place := getenv("RINGO_PLACE"); place != "" {
		if !strings.Contains(place, "=") {
			place = placement.SwitchPlace(strings.Split(place, "/")...)
		}
		return place, err
	}
	if address := getenv("SLURM_TOPOLOGY_ADDR"); address != "" {
		levels := strings.Count(getenv("SLURM_TOPOLOGY_ADDR_PATTERN"), ".") + 1 // host names may have dots too
		return placement.SwitchPlace(strings.SplitN(address, ".", levels)...), err
	}
	return "", err
}

// answers are what the API server has said about this process's node: it is asked until it answers.
type answers struct {
	mu     sync.Mutex
	labels map[string]string
}

var known answers

func (a *answers) of(ctx context.Context, getenv func(string) string, node string) (map[string]string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.labels != nil {
		return a.labels, nil
	}
	labels, err := nodeLabels(ctx, getenv, account, node)
	if err == nil {
		a.labels = labels
	}
	return labels, err
}

// account is where Kubernetes puts what a pod needs to ask the API server.
const account = "/var/run/secrets/kubernetes.io/serviceaccount"

// patience is how long the API server may take.
const patience = 3 * time.Second

// nodeLabels asks the API server of the cluster for a node's labels, as the pod's service account.
func nodeLabels(ctx context.Context, getenv func(string) string, account, node string) (map[string]string, error) {
	host, port := getenv("KUBERNETES_SERVICE_HOST"), getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set")
	}
	token, err := os.ReadFile(filepath.Join(account, "token"))
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(filepath.Join(account, "ca.crt"))
	if err != nil {
		return nil, err
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	address := url.URL{Scheme: "https", Host: net.JoinHostPort(host, port), Path: "/api/v1/nodes/" + url.PathEscape(node)}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address.String(), nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	request.Header.Set("Accept", "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1") // labels, without the rest
	way := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}, DisableKeepAlives: true}
	answer, err := way.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	switch answer.StatusCode {
	case http.StatusOK:
	case http.StatusForbidden, http.StatusUnauthorized:
		return nil, errors.New("the pod's service account may not read nodes; give it the ClusterRole of deploy/kubernetes/nodes.yaml")
	default:
		return nil, errors.New("the API server answers " + answer.Status)
	}
	var object struct {
		Metadata struct {
			Labels map[string]string `json:"labels"`
		} `json:"metadata"`
	}
	if err := json.NewDecoder(io.LimitReader(answer.Body, 1<<20)).Decode(&object); err != nil {
		return nil, err
	}
	return object.Metadata.Labels, nil
}
