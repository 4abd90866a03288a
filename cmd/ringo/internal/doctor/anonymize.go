package doctor

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
)

// localNames returns the names, besides that of the host, by which a message could identify this user or site.
func localNames(launch launcher.Launch) []string {
	names := []string{launch.Job, os.Getenv("USER"), os.Getenv("LOGNAME"), os.Getenv("SUDO_USER"), os.Getenv("HOME")}
	if u, err := user.Current(); err == nil {
		names = append(names, u.Username)
	}
	if store, err := url.Parse(launch.Store); err == nil {
		for member := range strings.SplitSeq(store.Host, ",") { // etcd has several
			names = append(names, (&url.URL{Host: member}).Hostname())
		}
	}
	return names
}

// Anonymize returns a copy of r without the names of hosts, users, jobs and files, and without addresses and UUIDs.
// Equal values get the same pseudonym, such as "host-2", so the copy has the same findings.
func (r *Report) Anonymize() (*Report, error) {
	var clone Report
	if err := convert(&clone, r); err != nil {
		return nil, err
	}

	a := &anonymizer{
		pseudonyms: map[string]string{},
		counts:     map[string]int{},
		names:      map[string]string{},
		scrubbed:   map[string]string{},
	}
	clone.Findings = nil
	for i := range clone.Ranks {
		a.learnHost(clone.Ranks[i].Host)
	}
	for i := range clone.Ranks {
		a.clearFields(&clone.Ranks[i])
	}
	a.compileNames()

	// Errors and logs can quote anything. Visiting all strings also covers the fields that are added later.
	var tree any
	if err := convert(&tree, clone); err != nil {
		return nil, err
	}
	var result Report
	if err := convert(&result, a.scrubTree("", tree)); err != nil {
		return nil, err
	}

	// Hosts are often named after the model of their GPUs.
	for i, k := range clone.Ranks {
		for j, gpu := range k.GPUs {
			result.Ranks[i].GPUs[j].Name = gpu.Name
		}
	}

	result.diagnose()
	return &result, nil
}

// convert copies src to dst through JSON.
func convert(dst, src any) error {
	encoded, err := json.Marshal(src)
	if err != nil {
		return err
	}
	d := json.NewDecoder(bytes.NewReader(encoded))
	d.UseNumber()
	return d.Decode(dst)
}

type anonymizer struct {
	pseudonyms map[string]string // by kind and value
	counts     map[string]int    // by kind

	names   map[string]string // the pseudonyms of known names, which are in lower case
	anyName *regexp.Regexp
	oddFile *regexp.Regexp // the paths that begin with a known one, of which filePattern would match only a part

	scrubbed map[string]string // results of scrub, since the ranks have most strings in common
}

// pseudonym numbers the values of a kind in order of appearance. A hash could be reversed by trying all addresses.
func (a *anonymizer) pseudonym(kind, value string) string {
	key := kind + " " + value
	if a.pseudonyms[key] == "" {
		a.counts[kind]++
		a.pseudonyms[key] = fmt.Sprintf("%s-%d", kind, a.counts[kind])
	}
	return a.pseudonyms[key]
}

var (
	// anonymous matches values that identify nobody, and that messages also use in other senses.
	anonymous = regexp.MustCompile(`^(|[\d,-]+|root|user|admin|ringo|nvidia|cuda|gpu|host|node|localhost|true|false|none|all)$`)
	// publicVariable matches the variables whose values are settings, not names.
	publicVariable = regexp.MustCompile(`^(GO[A-Z]+|CUDA_VISIBLE_DEVICES|(RINGO|NCCL)_(TRANSPORT|IB_\w+|\w+_LEVEL|\w+_TIMEOUT|` +
		`REDUCTION_ORDER|LOG|DEBUG|ALGO|ALGORITHM|PROTO|NET|NETWORK|SOCKET_IFNAME))$`)
	// quotedVariable matches the other variables whose values the library may quote.
	quotedVariable = regexp.MustCompile(`^(RINGO_|MASTER_ADDR|SLURM_\w+_NODELIST)`)
)

func (a *anonymizer) learnHost(host string) {
	host = strings.ToLower(host)
	short, _, _ := strings.Cut(host, ".")
	pseudonym := a.pseudonym("host", host)
	for _, name := range []string{short, host} {
		if !anonymous.MatchString(name) {
			a.names[name] = pseudonym
		}
	}
}

func (a *anonymizer) learnName(name string) {
	name = strings.ToLower(name)
	if a.names[name] == "" && !anonymous.MatchString(name) {
		a.names[name] = a.pseudonym("name", name)
	}
}

// clearFields removes what scrubbing could not recognize or would make invalid, and learns the names in it.
func (a *anonymizer) clearFields(k *Rank) {
	for _, name := range k.Names {
		a.learnName(name)
	}
	k.Names = nil
	for level := range strings.SplitSeq(k.Tuning.Location, "/") {
		a.learnName(level[strings.Index(level, "=")+1:])
	}

	for i, assignment := range k.Environment {
		name, value, _ := strings.Cut(assignment, "=")
		if publicVariable.MatchString(name) || anonymous.MatchString(value) {
			continue
		}
		k.Environment[i] = name + "=" + a.pseudonym("value", value)
		if quotedVariable.MatchString(name) {
			a.learnName(value)
		}
		if host, _, err := net.SplitHostPort(value); err == nil {
			a.learnName(host)
		}
	}

	for i, old := range k.Interfaces {
		k.Interfaces[i].Subnet = old.subnet()
		k.Interfaces[i].Alias = old.address()
		k.Interfaces[i].Address = netip.Prefix{}
	}
	for i := range k.Topology.Ports {
		k.Topology.Ports[i].GID = netip.Addr{}
	}
	for i := range k.GPUs {
		k.GPUs[i].UUID = ""
	}

	for i, o := range k.Paths {
		k.Paths[i].Reason, _, _ = strings.Cut(o.Reason, beforeQuote)
	}
	for i, f := range k.Failures {
		if f.Step == stepLauncher || f.Step == stepStore {
			k.Failures[i].Error = "the error is only in the printed text, because it may name unknown hosts"
		}
	}
}

// compileNames builds the patterns of a known name with any domain, and of a known file. Longer names take precedence.
func (a *anonymizer) compileNames() {
	names := slices.SortedFunc(maps.Keys(a.names), func(x, y string) int { return len(y) - len(x) })
	for i, name := range names {
		names[i] = regexp.QuoteMeta(name)
	}

	var oddFiles []string
	for _, name := range names {
		if strings.Contains(name, "/") && strings.ContainsAny(name, ` "',;)]`) {
			oddFiles = append(oddFiles, name)
		}
	}

	const nothing = `\b\B`
	a.oddFile = regexp.MustCompile(`(?i)(` + strings.Join(append(oddFiles, nothing), "|") + `)[\w./-]*`)
	a.anyName = regexp.MustCompile(`(?i)(` + strings.Join(append(names, nothing), "|") + `)(\.[a-z][a-z0-9-]*)*`)
}

// verbatim lists the JSON keys whose values come from a fixed set. They keep their meaning even on a host that is
// named "gpu".
var verbatim = []string{
	"format", "launcher", "ringo", "go", "cpu", "firmware", "state", "step", "level", "transport", "gpu_path",
	"path", "end", "during", "route", "operation", "type", "attributes.code", "attributes." + pathKey,
}

// scrubTree scrubs the strings in a decoded JSON value, which has the given key.
func (a *anonymizer) scrubTree(key string, tree any) any {
	switch tree := tree.(type) {
	case string:
		if key == "host" && tree != "" {
			return a.pseudonym("host", strings.ToLower(tree))
		}
		if key == "kernel" { // its version can look like an address
			return a.scrubHosts(tree)
		}
		if !slices.Contains(verbatim, key) {
			return a.scrub(tree)
		}
	case []any:
		for i := range tree {
			tree[i] = a.scrubTree(key, tree[i])
		}
	case map[string]any:
		prefix := ""
		if key == "attributes" { // their names are arbitrary
			prefix = "attributes."
		}
		scrubbed := map[string]any{}
		for _, name := range slices.Sorted(maps.Keys(tree)) {
			value := a.scrubTree(prefix+name, tree[name])
			if key == "sent" { // by the name of a device
				name = a.scrub(name)
			}
			scrubbed[name] = value
		}
		return scrubbed
	}
	return tree
}

// domainName matches the usual full names of hosts that no rank knows.
var domainName = regexp.MustCompile(`\b([a-z0-9-]+\.){2,}([a-z]{2,3}|local|localdomain|internal|cluster|cloud|corp)\b`)

func (a *anonymizer) scrub(text string) string {
	if result, done := a.scrubbed[text]; done {
		return result
	}

	result := a.oddFile.ReplaceAllStringFunc(text, func(file string) string { return a.pseudonym("file", file) })
	result = a.scrubHosts(a.scrubPatterns(result))
	a.scrubbed[text] = result
	return result
}

// scrubHosts replaces the known names, and the full names of other hosts.
func (a *anonymizer) scrubHosts(text string) string {
	return domainName.ReplaceAllStringFunc(a.scrubNames(text), func(name string) string { return a.pseudonym("name", name) })
}

// scrubNames replaces the known names where they are not a part of a longer word.
func (a *anonymizer) scrubNames(text string) string {
	var result strings.Builder
	copied := 0
	for _, at := range a.anyName.FindAllStringSubmatchIndex(text, -1) {
		start, end, name := at[0], at[1], text[at[2]:at[3]]
		if isAlphanumeric(text, start-1) || isAlphanumeric(text, end) {
			continue
		}
		result.WriteString(text[copied:start])
		result.WriteString(a.names[strings.ToLower(name)])
		copied = end
	}
	return result.String() + text[copied:]
}

func isAlphanumeric(text string, i int) bool {
	return i >= 0 && i < len(text) && (unicode.IsLetter(rune(text[i])) || unicode.IsDigit(rune(text[i])))
}

var (
	filePattern = regexp.MustCompile(`(^|[\s"'=(\[:~.])(/\w[^\s"',;:)\]]+)`)
	systemFile  = regexp.MustCompile(`^/(sys/(class|bus|devices|kernel|module)|dev/infiniband|proc)(/|$)`)
	// prefixLength matches the end of a subnet such as fe80::/64, which looks like a file.
	prefixLength = regexp.MustCompile(`^/\d+$`)
	// identifiers is in order of precedence.
	identifiers = []struct {
		kind    string
		pattern *regexp.Regexp
	}{
		{"url", regexp.MustCompile(`\b[a-z]+://[^\s"']*[^\s"',;:)]`)},
		{"id", regexp.MustCompile(`(?i)(GPU-|MIG-)?[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|(GPU|MIG)-[0-9a-f]{4,}[0-9a-f-]*`)},
		{"address", regexp.MustCompile(`\d{1,3}(\.\d{1,3}){3}`)},
		// IPv6, MAC and InfiniBand addresses. PCI addresses and times have only two colons.
		{"address", regexp.MustCompile(`(?i)[0-9a-f:]*::([0-9a-f:]*[0-9a-f])?|\b[0-9a-f]{1,4}(:[0-9a-f]{1,4}){3,}`)},
		// MAC addresses and GUIDs within names such as enx0c42a1b2c3d4, and the IDs of machines and containers.
		{"id", regexp.MustCompile(`(?i)[0-9a-f]{12,}`)},
	}
)

// scrubPatterns replaces what can be recognized by its form.
func (a *anonymizer) scrubPatterns(text string) string {
	text = filePattern.ReplaceAllStringFunc(text, func(match string) string {
		start := strings.Index(match, "/")
		before, file := match[:start], match[start:]
		switch {
		case systemFile.MatchString(file), prefixLength.MatchString(file):
			return match
		case filepath.Ext(file) == ".go": // in a stack trace
			return before + filepath.Base(file)
		default:
			return before + a.pseudonym("file", file)
		}
	})

	for _, id := range identifiers {
		text = id.pattern.ReplaceAllStringFunc(text, func(match string) string { return a.pseudonym(id.kind, match) })
	}
	return text
}
