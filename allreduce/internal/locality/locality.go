// Package locality detects the location of a process in the cluster topology.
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
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
	"github.com/ringo-ccl/ringo/placement"
)

// Detect returns the location of the process, such as "block=b1/rack=r7/node=n3", or "" if it is
// unknown. It uses the first available source:
//
//	RINGO_NODE            a Kubernetes node, whose labels are read from the API server
//	RINGO_PLACE           the location itself, such as zone=a/rack=r7
//	SLURM_TOPOLOGY_ADDR   the switches above the node
//
// If RINGO_PLACE names no levels, it is read like Slurm's variable, so its last or only name is the node.
//
// If h is not nil, its levels select the node labels. If the labels cannot be read, Detect returns
// that error together with the location from the remaining sources. It also returns an error together with the
// location if RINGO_PLACE is valid but probably a mistake, such as a single name that is meant as a zone.
// [CheckPlace] must have accepted the variable.
func Detect(ctx context.Context, getenv func(string) string, h *placement.Hint) (string, error) {
	node := getenv("RINGO_NODE")
	if node == "" {
		return fromVariables(getenv), checkMeaning(getenv("RINGO_PLACE"))
	}

	labels, err := cachedLabels.get(ctx, getenv, node)
	if err != nil {
		return fromVariables(getenv), fmt.Errorf("locality: read labels of node %s: %w", node, err)
	}
	return placement.LocationFromLabels(node, labels, h), nil
}

// levelAndName matches an element of RINGO_PLACE. The name may be empty, as that of a missing label is in Kubernetes.
var levelAndName = regexp.MustCompile(`^([\w.-]+)=[^=,]*$`)

// CheckPlace returns an error if a value of RINGO_PLACE names levels or has commas, but is not written as LEVEL=NAME/LEVEL=NAME.
func CheckPlace(place string) error {
	if !strings.ContainsAny(place, "=,") {
		return nil
	}

	seen := map[string]bool{}
	for element := range strings.SplitSeq(strings.Trim(place, "/"), "/") {
		m := levelAndName.FindStringSubmatch(element)
		if m == nil || seen[m[1]] {
			return fmt.Errorf("RINGO_PLACE=%q: want LEVEL=NAME once for each level, with slashes between them, as in zone=a/rack=r7", place)
		}
		seen[m[1]] = true
	}
	return nil
}

// knownLevel matches a level that affects the choice of algorithms, also if it is misspelled. Ringo takes Zone=a for
// another level than zone, and zone:a for the name of a node.
var knownLevel = regexp.MustCompile(`(?i)(?:^|/)((region|zone|core|block|rack|node)[=:])`)

// checkMeaning returns an error if a valid value of RINGO_PLACE is unlikely to mean what the user intends.
func checkMeaning(place string) error {
	for _, m := range knownLevel.FindAllStringSubmatch(place, -1) {
		if want := strings.ToLower(m[2]) + "="; m[1] != want {
			return fmt.Errorf("RINGO_PLACE=%q has %q, which is not a level that Ringo knows; write %q", place, m[1], want)
		}
	}

	if place == "" || strings.ContainsAny(place, "=/") {
		return nil
	}
	return fmt.Errorf("RINGO_PLACE=%q names a node; write zone=%[2]s or rack=%[2]s if you mean a zone or a rack, "+
		"and otherwise node=%[2]s", place, place)
}

// fromVariables returns the location from the sources that need no request, or "".
func fromVariables(getenv func(string) string) string {
	if place := getenv("RINGO_PLACE"); place != "" {
		hasLevelNames := strings.Contains(place, "=")
		if hasLevelNames {
			return strings.Trim(place, "/")
		}
		return placement.LocationFromSwitches(strings.Split(place, "/")...)
	}

	if address := getenv("SLURM_TOPOLOGY_ADDR"); address != "" {
		return fromSlurm(address, getenv("SLURM_TOPOLOGY_ADDR_PATTERN"))
	}
	return ""
}

// fromSlurm returns the location of a node with the given topology address. The pattern says what each
// component of the address is:
//
//	s[4-7].s0.n1   switch.switch.node   a leaf switch with four parents
//	r8:2.n1        ring:position.node   position 2 of the ring r8
func fromSlurm(address, pattern string) string {
	kinds := strings.Split(pattern, ".")
	names := strings.SplitN(address, ".", len(kinds)) // the node's name may contain dots

	for i, name := range names {
		// Coordinates differ for each node, so they are no part of the name of its ring or torus.
		hasCoordinates := kinds[i] != "switch" && kinds[i] != "block" && i < len(names)-1
		if hasCoordinates {
			name, _, _ = strings.Cut(name, ":")
		}
		names[i] = hostlist.Escape(name)
	}
	return placement.LocationFromSwitches(names...)
}

// labelCache caches the labels of the local node. Failures are not cached.
type labelCache struct {
	mu     sync.Mutex
	labels map[string]string
}

var cachedLabels labelCache

func (c *labelCache) get(ctx context.Context, getenv func(string) string, node string) (map[string]string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.labels != nil {
		return c.labels, nil
	}

	labels, err := nodeLabels(ctx, getenv, serviceAccountDir, node)
	if err != nil {
		return nil, err
	}
	c.labels = labels
	return labels, nil
}

// serviceAccountDir is where Kubernetes mounts a pod's API credentials.
const serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

const (
	requestTimeout  = 3 * time.Second
	maxResponseSize = 1 << 20
)

// nodeLabels fetches a node's labels from the API server using the pod's service account.
func nodeLabels(ctx context.Context, getenv func(string) string, accountDir, node string) (map[string]string, error) {
	host, port := getenv("KUBERNETES_SERVICE_HOST"), getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set")
	}
	token, trusted, err := readServiceAccount(accountDir)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	address := url.URL{Scheme: "https", Host: net.JoinHostPort(host, port), Path: "/api/v1/nodes/" + url.PathEscape(node)}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address.String(), nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+token)
	request.Header.Set("Accept", "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1") // only the metadata

	// There is just this one request, so leave no idle connection behind.
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}, DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return parseLabels(response)
}

// readServiceAccount returns the bearer token in dir, and the authority of the API server's certificate.
func readServiceAccount(dir string) (string, *x509.CertPool, error) {
	token, err := os.ReadFile(filepath.Join(dir, "token"))
	if err != nil {
		return "", nil, err
	}
	caCert, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		return "", nil, err
	}

	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(caCert)
	return strings.TrimSpace(string(token)), trusted, nil
}

// parseLabels returns the labels in the API server's response.
func parseLabels(response *http.Response) (map[string]string, error) {
	if response.StatusCode == http.StatusForbidden || response.StatusCode == http.StatusUnauthorized {
		return nil, errors.New("the pod's service account may not read nodes; apply deploy/kubernetes/nodes.yaml")
	}
	if response.StatusCode != http.StatusOK {
		return nil, errors.New("API server returned " + response.Status)
	}

	var object struct {
		Metadata struct {
			Labels map[string]string `json:"labels"`
		} `json:"metadata"`
	}
	body := io.LimitReader(response.Body, maxResponseSize)
	if err := json.NewDecoder(body).Decode(&object); err != nil {
		return nil, err
	}
	return object.Metadata.Labels, nil
}
