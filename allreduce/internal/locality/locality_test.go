package locality

import (
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
)

// variables is a fake environment.
type variables map[string]string

func (v variables) get(name string) string { return v[name] }

func slurm(address, pattern string) variables {
	return variables{"SLURM_TOPOLOGY_ADDR": address, "SLURM_TOPOLOGY_ADDR_PATTERN": pattern}
}

// Whatever Slurm calls a switch, a topology must accept the name.
func FuzzSlurmAddress(f *testing.F) {
	for _, name := range []string{"s[4-7]", "a/b=c", "ü", strings.Repeat("spine,", 100)} {
		f.Add(name)
	}

	f.Fuzz(func(t *testing.T, name string) {
		if name == "" || strings.Contains(name, ".") {
			t.Skip("not one component")
		}
		location := fromSlurm(name+".n1", "switch.node")
		rack := strings.TrimPrefix(placement.Domain(location, "rack"), "rack=")

		levels := []placement.Level{{Name: "node", GBPerS: 1}, {Name: "rack", GBPerS: 1}, {Name: "cluster", GBPerS: 1}}
		_, err := placement.NewTopology(levels, []placement.Node{{Name: "n1", Location: rack, Slots: 1}})
		assert.NoError(t, err)
		assert.NotEqual(t, location, fromSlurm(name+"2.n1", "switch.node"), "another switch")
	})
}

func TestDetect(t *testing.T) {
	for _, c := range []struct {
		name, want string
		env        variables
	}{
		{"unset", "", nil},
		{"variable before Slurm", "block=b1/rack=r7/node=n3", variables{"RINGO_PLACE": "block=b1/rack=r7/node=n3", "SLURM_TOPOLOGY_ADDR": "s.n"}},
		{"without level names", "block=b1/rack=r7/node=n3", variables{"RINGO_PLACE": "b1/r7/n3"}},
		{"slurm", "block=spine/rack=leafA/node=n1",
			variables{"SLURM_TOPOLOGY_ADDR": "spine.leafA.n1", "SLURM_TOPOLOGY_ADDR_PATTERN": "switch.switch.node"}},
		{"slurm, names with dots", "rack=leaf/node=n1.example.com",
			variables{"SLURM_TOPOLOGY_ADDR": "leaf.n1.example.com", "SLURM_TOPOLOGY_ADDR_PATTERN": "switch.node"}},
		{"slurm, fat tree", "block=s_5b4-7_5d/rack=s0/node=n1", slurm("s[4-7].s0.n1", "switch.switch.node")},
		{"slurm, ring", "rack=r8/node=n1", slurm("r8:2.n1", "ring:position.node")},
		{"slurm, torus", "rack=t1/node=n1", slurm("t1:0:1:2.n1", "torus:x:y:z.node")},
		{"slurm, colon in a switch", "rack=ib_3a1/node=n1", slurm("ib:1.n1", "switch.node")},
	} {
		got, err := Detect(t.Context(), c.env.get, nil)
		assert.NoError(t, err)
		assert.Equal(t, c.want, got, c.name)
	}

	// Outside a pod, the labels of the node cannot be read.
	env := variables{"RINGO_NODE": "n3", "RINGO_PLACE": "zone=z/node=n3"}
	got, err := Detect(t.Context(), env.get, nil)
	assert.Equal(t, "zone=z/node=n3", got, "fallback to RINGO_PLACE")
	assert.ErrorContains(t, err, "KUBERNETES_SERVICE_HOST")
}

// podOf returns the environment and the service account of a pod whose API server is server.
func podOf(t *testing.T, server *httptest.Server, token string) (env variables, accountDir string) {
	accountDir = t.TempDir()
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	require.NoError(t, os.WriteFile(filepath.Join(accountDir, "token"), []byte(token+"\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(accountDir, "ca.crt"), cert, 0o600))

	host, port, err := net.SplitHostPort(server.Listener.Addr().String())
	require.NoError(t, err)
	return variables{"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port}, accountDir
}

func TestNodeLabels(t *testing.T) {
	status := http.StatusOK
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "/api/v1/nodes/n3", r.URL.Path)
		assert.Equal(t, "Bearer secret", r.Header.Get("Authorization"))
		w.WriteHeader(status)
		_, _ = w.Write([]byte(`{"kind":"PartialObjectMetadata","metadata":{"name":"n3","labels":{"topology.kubernetes.io/zone":"z1"}}}`))
	}))
	defer server.Close()
	env, accountDir := podOf(t, server, "secret")

	labels, err := nodeLabels(t.Context(), env.get, accountDir, "n3")
	require.NoError(t, err)
	assert.Equal(t, map[string]string{"topology.kubernetes.io/zone": "z1"}, labels)

	status = http.StatusForbidden
	_, err = nodeLabels(t.Context(), env.get, accountDir, "n3")
	assert.ErrorContains(t, err, "deploy/kubernetes/nodes.yaml")

	noAccount := t.TempDir()
	_, err = nodeLabels(t.Context(), env.get, noAccount, "n3")
	assert.ErrorIs(t, err, os.ErrNotExist)
}

func TestBareNameIsNodeWithWarning(t *testing.T) {
	got, err := Detect(t.Context(), variables{"RINGO_PLACE": "us-east-1a"}.get, nil)
	assert.Equal(t, "node=us-east-1a", got)
	assert.ErrorContains(t, err, "names a node; write zone=us-east-1a")
}

func TestMisspelledLevelCausesWarning(t *testing.T) {
	for place, want := range map[string]string{"Zone=a": "zone=", "zone=a/RACK=r7": "rack=", "zone:a/rack:r7": "zone="} {
		_, err := Detect(t.Context(), variables{"RINGO_PLACE": place}.get, nil)
		assert.ErrorContains(t, err, "write "+strconv.Quote(want))
	}

	_, err := Detect(t.Context(), variables{"RINGO_PLACE": "zone=Zone:a/Room=1/subzone=b/node=n3"}.get, nil)
	assert.NoError(t, err)
}

func TestCheckPlace(t *testing.T) {
	for _, place := range []string{"", "n3", "b1/r7/n3", "zone=a/rack=r7", "zone=/node=n3", "zone=a/"} {
		assert.NoError(t, CheckPlace(place), place)
	}
	for _, place := range []string{
		"a,r7", "zone=a,rack=r7", "zone=a rack=r7", "zone=a;rack=r7", "zone=a/r7", "=a", "zone=a//rack=r", "zone=a/zone=b",
	} {
		assert.ErrorContains(t, CheckPlace(place), "RINGO_PLACE="+strconv.Quote(place))
	}
}
